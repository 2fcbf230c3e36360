"""The public representations ("views") of cluster objects, `stackd/v1`, which API clients and `-o json` see.

They use names instead of IDs, RFC 3339 times and strings for states, and never contain secrets. They are separate from the
stored records, so that the storage format can change.
"""

from __future__ import annotations

from datetime import UTC, datetime
from functools import lru_cache

import msgspec

from stackd.api.environments import PreviewView, PromotionView
from stackd.api.restore_views import RehearsalView
from stackd.api.run_views import RunsView
from stackd.base.time import MILLISECOND, SECOND, Instant

API_VERSION = "stackd/v1"


class View(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=False):
    """Base class of the representations of cluster objects that API clients see, which are JSON objects with snake_case
    keys.
    """


def rfc3339(at: Instant) -> str | None:
    """Format an instant as RFC 3339 in UTC, with milliseconds. Return None for 0, which means never."""
    if not at:
        return None
    seconds, rest = divmod(at, SECOND)
    return f"{_second(seconds)}.{rest // MILLISECOND:03d}Z"


@lru_cache(4096)
def _second(seconds: int) -> str:
    """Format the whole-second part of a timestamp. The result is cached because long lists have two timestamps per item but few
    distinct seconds.
    """
    return datetime.fromtimestamp(seconds, UTC).isoformat().removesuffix("+00:00")


class PortView(View, frozen=True, kw_only=True):
    target: int
    published: int
    protocol: str
    mode: str


ACT, KNOW = "act", "know"
"""The levels of a problem: the user must act, or should know."""

NETWORK_PROBLEM = "network"
"""The `kind` of a problem with a node's networks or executor, such as a blocked path or a reduced mode."""


class ProblemView(View, frozen=True, kw_only=True):
    """A problem in the cluster. `what` and `why` together form a sentence.

    - `level`: act (needs an operator) | know (harmless, or may resolve itself).
    - `kind`: failing | given-up | waiting | underway | paused | frozen | rolled-back | by-hand | starting | port for services,
      otherwise node | source | held-back | warning. `code` is the error code.
    - `evidence`: what a task printed: the end of its log, then the output of its failing health check.
    - `task`: the name of that task. `exit_code` and `failed_check` are its own, and `memory_limit_bytes` is the limit at which
      it ran out of memory. `follows_update`: it began to fail soon after an update, so a rollback may help.
    - `effect`: what still works and what doesn't. `next` is the suggested action.
    - `revision`: the subject's current commit. `file` and `line` locate that commit's change to the subject.
    - `source`: the git source that the subject is deployed from, if any.
    - `expected`: an operator has asked for this state, so it is not notified. `remind_daily`: it is notified again every day.
    """

    level: str
    kind: str
    subject: str
    what: str
    why: str = ""
    since: str | None = None
    evidence: tuple[str, ...] = ()
    next: str = ""
    stack: str = ""
    code: str = ""
    revision: str = ""
    file: str = ""
    line: int = 0
    effect: str = ""
    source: str = ""
    expected: bool = False
    remind_daily: bool = False
    task: str = ""
    exit_code: int | None = None
    failed_check: str = ""
    memory_limit_bytes: int = 0
    follows_update: bool = False


class TaskView(View, frozen=True, kw_only=True):
    """A task. `desired_state` and `state` are strings such as `running`.

    - `ports`: the host ports assigned for ports that the service publishes without an explicit number.
    - `failures`: the number of earlier tasks with the same spec that failed in this slot.
    - `last_lines`: the end of the log, if the task failed, or is slow to start or complete.
    - `why_made`, `why_stopped`: the reasons why the task was created and stopped.
    - `revision`: the commit of its service. `file` and `line` locate that commit's change to the service.
    - `current`: the task matches the service's current spec.
    - `canary`: the task runs, or ran, beside an old task to test an update.
    """

    id: str
    name: str
    service: str
    stack: str
    slot: int
    node: str
    image: str
    desired_state: str
    state: str
    message: str
    error: str
    exit_code: int | None
    spec_version: int
    container_id: str
    pid: int
    created_at: str | None
    updated_at: str | None
    ports: tuple[PortView, ...] = ()
    failures: int = 0
    last_lines: tuple[str, ...] = ()
    why_made: str = ""
    why_stopped: str = ""
    revision: str = ""
    file: str = ""
    line: int = 0
    current: bool = False
    canary: bool = False


class CanaryView(View, frozen=True, kw_only=True):
    """The state of a canary: new tasks that run beside the old ones to test an update before it replaces any.

    - `phase`: starting, observing (until `until`), waiting, stopped or finished.
    - `verdict`: passed, unjudged, failed, or "" if there is none yet. `result` explains it.
    - `requests`, `errors`: the responses of its `tasks` while they run. The `old_` fields count those of the old tasks.
    """

    phase: str
    tasks: tuple[str, ...]
    until: str | None
    verdict: str
    result: str
    requests: int
    errors: int
    old_requests: int
    old_errors: int


class RolloutView(View, frozen=True, kw_only=True):
    state: str
    message: str
    started_at: str | None
    completed_at: str | None
    total: int
    done: int
    failed: int
    canary: CanaryView | None = None


class RefusalView(View, frozen=True, kw_only=True):
    """The reason for an error that keeps a task from starting and that waiting won't fix, and the time when it first
    occurred.
    """

    reason: str
    at: str | None


class OutcomeView(View, frozen=True, kw_only=True):
    """The state of a service's latest change.

    - `state`: waiting | rolling | paused | converged | failed.
    - `cause`: for a failure, frozen | update-failed | not-restarted | rejected | deadline | no-node | dependency. `message`
      describes it.
    - `rollback`: the description of the completed rollback that has restored the present version, or "".
    - `has_deadline`: the change will get a result without anybody's decision.
    - `crashes`: the number of failed tasks of this version, until it has converged.
    """

    state: str
    cause: str = ""
    message: str = ""
    rollback: str = ""
    has_deadline: bool = True
    crashes: int = 0
    has_converged: bool = False
    """True if this version has converged at some time."""


class ServiceView(View, frozen=True, kw_only=True):
    """A service.

    - `running`: the number of running tasks with any spec. `updated` counts those with the current spec.
    - For a job, `replicas` is the number of required completions and `completed` the number so far. `iteration` counts how
      often the whole job was started, and is 0 for other services.
    - `refused`: set if a task can't run under the current conditions.
    - `failures`: the number of failed tasks, until the service converges again.
    - `has_previous`: the service can be rolled back.
    - `runs`: set for a job that runs on a schedule or by hand, and for a one-off command.
    - `removing`: the service was removed, and its tasks have yet to stop. A new service may already have its name.
    - `waits_for`: the dependencies that keep the service from starting, or its new version from rolling out.
    - `outcome`: None for a removed service, and until all managers are upgraded to a version that stores it.
    """

    id: str
    name: str
    stack: str
    mode: str
    image: str
    replicas: int
    running: int
    updated: int
    converged: bool
    health: str
    message: str
    ports: tuple[PortView, ...]
    version: int
    spec_version: int
    spec_digest: str
    rollout: RolloutView | None
    frozen: str
    override: bool
    revision: str
    created_at: str | None
    updated_at: str | None
    completed: int = 0
    iteration: int = 0
    refused: RefusalView | None = None
    failures: int = 0
    problem: ProblemView | None = None
    has_previous: bool = True
    removing: bool = False
    runs: RunsView | None = None
    waits_for: tuple[str, ...] = ()
    outcome: OutcomeView | None = None
    stopped: bool = False
    """True from `stackd stop` until `stackd start`. `health` becomes `stopped` once the tasks have ended."""
    depends_on: tuple[str, ...] = ()
    """The full names of the services in its `depends_on`."""


class WarningView(View, frozen=True, kw_only=True):
    """A warning about something that hasn't failed but needs the user's attention."""

    message: str
    hint: str


class StackView(View, frozen=True, kw_only=True):
    name: str
    source: str
    file: str
    revision: str
    services: int
    converged: bool
    health: str
    sync: str
    message: str
    updated_at: str | None
    warnings: tuple[WarningView, ...] = ()
    environment: str = ""
    preview: PreviewView | None = None
    rehearsals: tuple[RehearsalView, ...] = ()


class DiskView(View, frozen=True, kw_only=True):
    """The file system that holds the directory `path` on a node. `filling` is set if its space or inodes are running out."""

    path: str
    used_bytes: int
    free_bytes: int
    percent: int
    inodes_percent: int
    filling: bool


class NodeView(View, frozen=True, kw_only=True):
    """A node. `role` is its desired role, and `certificate_role` is its actual role ("" without a certificate).

    `manager_status` is leader | reachable | unreachable, or "" for a worker. `self` marks the manager that handled the call.
    `reserved_...` are the resources reserved by its tasks, and `version` is its stackd version. `unhealthy` means that the
    `state` is disconnected although the agent is connected, because the node can't run tasks. `warnings` describe the features
    that it lacks, such as nftables, and how to fix that. `probed` lists the kinds of traffic whose connectivity to other nodes
    it tests: overlay | encrypted | mesh.
    """

    id: str
    hostname: str
    state: str
    availability: str
    role: str
    manager_status: str
    self_: bool = msgspec.field(name="self")
    executors: tuple[str, ...]
    engine_version: str
    os: str
    arch: str
    cpus: float
    memory_bytes: int
    labels: dict[str, str]
    tasks: int
    message: str
    address: str = ""
    manager_address: str = ""
    certificate_role: str = ""
    certificate_until: str | None = None
    version: str = ""
    reserved_cpus: float = 0.0
    reserved_memory_bytes: int = 0
    disks: tuple[DiskView, ...] = ()
    unhealthy: bool = False
    warnings: tuple[str, ...] = ()
    probed: tuple[str, ...] = ()
    drain_waits_for: tuple[str, ...] = ()
    """The running migrations that keep tasks on the drained node."""
    awaited_members: tuple[str, ...] = ()
    """The missing members for which others stay on it."""


class BackupView(View, frozen=True, kw_only=True):
    """The last successful backup of a volume; `at` is None if there is none. `error` is set if a later backup failed.
    `added_bytes` is the data that the backup repository didn't have yet, and writes to the volume were blocked for
    `held_seconds`.
    """

    volume: str
    node: str
    target: str
    at: str | None
    snapshot: str
    size_bytes: int
    added_bytes: int
    held_seconds: float
    failed_at: str | None
    error: str


class IngressSettingsView(View, frozen=True, kw_only=True):
    """The settings of the ingress proxies. `header_limit` is in bytes, and `middlewares` has the names of the cluster-wide
    Traefik middlewares.
    """

    trusted_proxies: tuple[str, ...]
    access_log: bool
    header_limit: int
    middlewares: tuple[str, ...]
    default_rule: str = ""


class ClusterView(View, frozen=True, kw_only=True):
    """The cluster's settings.

    - `rebalance_tasks`: how many tasks are moved at a time when a node joins or returns; 0 disables rebalancing.
    - `address_pools`: networks without explicit subnets get a /`subnet_bits` subnet from these.
    - `allowed`: what stack files from git or from users with the deployer role may use on a host: absolute paths, or "host" for
      everything.
    - `backup_to`: the repository that the cluster state is backed up to, or "" for none.
    - `audit_days`: the retention of the audit log, or 0 until all managers support it.
    - `notify`: the secrets that hold the cluster-wide notification targets.
    """

    id: str
    history_limit: int
    rebalance_tasks: int
    address_pools: tuple[str, ...]
    subnet_bits: int
    allowed: tuple[str, ...] = ("host",)
    acme_email: str = ""
    acme_directory: str = ""
    backup_to: str = ""
    backup_schedule: str = ""
    last_backup: BackupView | None = None
    acme_challenge: str = ""
    acme_hook: str = ""
    acme_dns: str = ""
    acme_dns_secret: str = ""
    audit_days: int = 0
    acme_eab_kid: str = ""
    notify: tuple[str, ...] = ()
    pushed_image_retention_seconds: int = 0
    ingress: IngressSettingsView | None = None
    log_retention_seconds: int = 0
    log_max_bytes: int = 0
    name: str = ""
    dashboard_url: str = ""


class RootRotationView(View, frozen=True, kw_only=True):
    """A root CA rotation in progress. `behind` lists the nodes that still use the old root."""

    digest: str
    started_at: str | None
    behind: tuple[str, ...]


class ClusterInfoView(View, frozen=True, kw_only=True):
    """A summary of the cluster. `root_digest` is the root CA digest in join tokens, or "" if the cluster has no
    certificates.
    """

    cluster: ClusterView
    leader: str
    managers: tuple[str, ...]
    nodes: int
    nodes_ready: int
    autolock: bool
    root_digest: str
    certificate_life_seconds: int
    rotation: RootRotationView | None
    root_expires_at: str | None = None


class UserView(View, frozen=True, kw_only=True):
    """A remote user. `role` is viewer | deployer | admin.

    `stacks` is None unless the user is limited to some stacks. Those stacks may serve the host names in `hosts`, mount the
    `allowed` host paths and, with `decrypts`, use SOPS-encrypted files. `issuer` and `claims` describe the OIDC tokens that may
    log in as the user. `expires_at` is the expiry of the user's latest certificate, if it is known.
    """

    name: str
    role: str
    created_at: str | None
    stacks: tuple[str, ...] | None = None
    hosts: tuple[str, ...] = ()
    allowed: tuple[str, ...] = ()
    decrypts: bool = False
    issuer: str = ""
    claims: dict[str, str] = msgspec.field(default_factory=dict)
    expires_at: str | None = None


class SubnetView(View, frozen=True, kw_only=True):
    subnet: str
    gateway: str
    ip_range: str


class AttachmentView(View, frozen=True, kw_only=True):
    """A standalone container attached to a cluster network. `state` is running | stopped."""

    network: str
    network_id: str
    container: str
    container_id: str
    node: str
    addresses: tuple[str, ...]
    state: str


class NetworkView(View, frozen=True, kw_only=True):
    """A network. `state` is ready | waiting (for a subnet; `message` says why) | removing (once it is unused).

    `addresses` out of `capacity` are in use; both are 0 if stackd doesn't allocate the addresses. `services` and `containers`
    list the attached services and standalone containers.
    """

    id: str
    name: str
    stack: str
    driver: str
    state: str
    message: str
    subnets: tuple[SubnetView, ...]
    vxlan_id: int
    internal: bool
    attachable: bool
    ipv6: bool
    addresses: int
    capacity: int
    services: tuple[str, ...]
    labels: dict[str, str]
    driver_options: dict[str, str]
    created_at: str | None
    containers: tuple[AttachmentView, ...] = ()


class NetworkKeysView(View, frozen=True, kw_only=True):
    """Progress of key rotation for encrypted networks. `nodes` counts the nodes on such networks, and `waiting` lists those
    that still need a new key.
    """

    nodes: int
    waiting: tuple[str, ...]


class NetworkNodeView(View, frozen=True, kw_only=True):
    """The state of a network on one node: its number of `tasks` there, and descriptions of any deviations from the desired
    state.
    """

    network: str
    node: str
    tasks: int
    faults: tuple[str, ...]


class VolumeView(View, frozen=True, kw_only=True):
    """The copy of a volume on one node. `state` is current (it has the live data of the service replicas in `used_by`), stale
    (an old copy that is kept but not mounted), orphaned (the last data of services that no longer use it) or removing. `since`
    is the time of the first write.
    """

    name: str
    node: str
    node_id: str
    node_state: str
    state: str
    used_by: tuple[str, ...]
    since: str | None
    backup: BackupView | None = None
    pins_tasks: bool = True
    """False if the replicas in `used_by` may start on another node without it."""


class ConfigView(View, frozen=True, kw_only=True):
    """A config without its content. `state` is ready | removing, and `services` lists the services that use it."""

    id: str
    name: str
    stack: str
    state: str
    digest: str
    size_bytes: int
    template: str
    services: tuple[str, ...]
    labels: dict[str, str]
    created_at: str | None
    updated_at: str | None


class SecretView(View, frozen=True, kw_only=True):
    """A secret, without its content or size."""

    id: str
    name: str
    stack: str
    state: str
    template: str
    driver: str
    services: tuple[str, ...]
    labels: dict[str, str]
    created_at: str | None
    updated_at: str | None


class FileKeyView(View, frozen=True, kw_only=True):
    """The cluster's public age key, to which SOPS files in git sources are encrypted."""

    recipient: str
    created_at: str | None


class SuspensionView(View, frozen=True, kw_only=True):
    """A user's pause of deployments from a watched git repository or directory. `until` is None if it lasts until a user
    resumes them.
    """

    reason: str
    principal: str
    at: str | None
    until: str | None


class HoldView(View, frozen=True, kw_only=True):
    """A pause in deploying from git after a user rolled back `commit`. The earlier version stays deployed until a new commit
    arrives.
    """

    commit: str
    principal: str
    at: str | None


class WaitView(View, frozen=True, kw_only=True):
    """A stack ("" for all stacks) whose latest version in git is waiting to be deployed. `reason` is approval | window | image.
    `until` is when the deploy window opens (None if that is unknown), or when the wait for `image` ends.

    With `promote: stack`, `reason` may also be promotion. `message` then explains `trial`, which is hotfix | failed |
    incomplete | unhealthy | rolling | healthy (it passes at `until`) | linked (to a stack that waits for something else).
    """

    stack: str
    reason: str
    since: str | None
    until: str | None
    image: str = ""
    trial: str = ""
    message: str = ""


class SkippedFileView(View, frozen=True, kw_only=True):
    """A file in a git source that is not deployed, with the reason. `stack` is set if the file is a stack file with an error,
    and is empty for any other file.
    """

    path: str
    reason: str
    stack: str = ""


class SourceView(View, frozen=True, kw_only=True):
    """A git repository or directory that the cluster deploys from. `state` is the result of its last revision, and `standing`
    is its current status, which is one of:

    - suspended, or error (the last poll failed)
    - held (at an earlier revision; see `hold`)
    - awaiting-approval (of the commit `awaits`), or held-back (the removals in `held_prune` need approval)
    - failed, degraded or progressing (the health of one of its services)
    - waiting (for a deploy window, see `waits`; or for the source `after`, see `promotion`)
    - otherwise the same as `state`

    `moved` means that its location has changed and stacks are missing from the new one. `allowed` is the host access permitted
    to its stacks, or None for the cluster default. `untold` is the error of a failed notification. `credentials` describes the
    stored credentials without revealing them. `node` is the node that has the directory. An `interval_seconds` of 0 means the
    manager's default.
    """

    name: str
    kind: str
    location: str
    ref: str
    path: str
    revision: str
    label: str
    state: str
    seen: str
    seen_at: str | None
    error: str
    error_code: str
    held_prune: tuple[str, ...]
    warnings: tuple[str, ...] = ()
    standing: str = ""
    moved: bool = False
    allowed: tuple[str, ...] | None = None
    interval_seconds: float = 0.0
    node: str = ""
    credentials: tuple[str, ...] = ()
    suspended: SuspensionView | None = None
    hold: HoldView | None = None
    needs_approval: bool = False
    awaits: str = ""
    stacks: tuple[str, ...] = ()
    waits: tuple[WaitView, ...] = ()
    needs_signature: bool = False
    untold: str = ""
    reverts: bool = False
    skipped: tuple[SkippedFileView, ...] = ()
    new_names: bool = False
    """Files such as `app.compose.yaml` count as stacks."""
    environment: str = ""
    suffix: str = ""
    after: str = ""
    after_seconds: float = 0.0
    promotion: PromotionView | None = None
    promotes_stacks: bool = False
    manages_cluster: bool = False
    held_stacks: tuple[str, ...] = ()
    """The stacks that aren't deployed as the source has them, because that definition was rolled back."""


class NewerImageView(View, frozen=True, kw_only=True):
    """An image whose tag now resolves to a different digest than the one that `services` run."""

    image: str
    services: tuple[str, ...]


class RouteTrafficView(View, frozen=True, kw_only=True):
    """The traffic of one HTTP route in the last minute, summed over all entry (ingress) nodes. `responses` counts the responses
    by status class, such as "5xx". The latencies are estimates of the time until the response's headers, or None if there was
    no request.
    """

    requests_per_second: float
    responses: dict[str, int]
    latency_p50_seconds: float | None = None
    latency_p95_seconds: float | None = None
    latency_p99_seconds: float | None = None


class NameView(View, frozen=True, kw_only=True):
    """An ingress route from a host name and optional path to a service port. `message` explains why it isn't `served`, has no
    HTTPS, or can't renew its certificate.
    """

    name: str
    service: str
    port: int
    served: bool
    https: bool
    https_until: str | None = None
    message: str = ""
    https_renews_at: str | None = None
    rules: tuple[str, ...] = ()
    traffic: RouteTrafficView | None = None


class StatusView(View, frozen=True, kw_only=True):
    """The output of `stackd status`.

    - `sync`: synced | out-of-sync | error | unknown.
    - `health`: healthy | progressing | degraded | failed.
    - `converged`: covers all stacks, including those whose removal is `held_back` for approval.
    - `troubles`: node errors.
    - `problems`: all problems, starting with those that need an operator (None from an older manager).
    - `backups`: the last backup of each volume with a schedule.
    - `names`: the ingress routes.
    - `cluster_backup`: the last backup of the cluster state, or None if it has no schedule.
    """

    cluster_id: str
    version: str
    leader: str
    sync: str
    health: str
    converged: bool
    sources: tuple[SourceView, ...]
    stacks: tuple[StackView, ...]
    nodes: int
    nodes_ready: int
    held_back: tuple[str, ...] = ()
    troubles: tuple[str, ...] = ()
    problems: tuple[ProblemView, ...] | None = None
    newer_images: tuple[NewerImageView, ...] = ()
    backups: tuple[BackupView, ...] = ()
    names: tuple[NameView, ...] = ()
    cluster_backup: BackupView | None = None
    cluster_name: str = ""


class CallerView(View, frozen=True, kw_only=True):
    """The identity of the caller. `role` is viewer | deployer | admin."""

    name: str
    role: str


class EventView(View, frozen=True, kw_only=True):
    """A cluster event. `revision` is the commit that caused it, if any. `file` and `line` locate that commit's change to the
    subject. An event that has repeated since `first_at` replaces the earlier ones, and has their `count`.
    """

    seq: int
    at: str | None
    kind: str
    subject: str
    stack: str
    message: str
    principal: str
    revision: str = ""
    file: str = ""
    line: int = 0
    count: int = 1
    first_at: str | None = None


class ChangeView(View, frozen=True, kw_only=True):
    """One field that a deploy would change, as reported by a dry run, with its position in the stack file. Secrets are only
    marked as changed, never shown.
    """

    field: str
    before: str
    after: str
    file: str = ""
    line: int = 0
    column: int = 0


class PlanStepView(View, frozen=True, kw_only=True):
    """One predicted action on a task in the dry run of a deploy, `at_seconds` after the rollout would start."""

    at_seconds: float
    action: str
    task: str
    node: str
    reason: str


class FileChangeView(View, frozen=True, kw_only=True):
    """A config or mounted file whose content a deploy would change. `path` is in the container. `lines` are as in a unified
    diff; viewers get none.
    """

    path: str
    summary: str
    lines: tuple[str, ...] = ()


class PlannedCommitView(View, frozen=True, kw_only=True):
    """The git commit that a dry run was made for. For the dry run of a merge, `merged_into` is the commit of the branch that
    the cluster deploys from.
    """

    source: str
    id: str
    author: str = ""
    subject: str = ""
    merged_into: str = ""


class ServicePlanView(View, frozen=True, kw_only=True):
    """The changes that a dry run predicts for one service. `action` is create | update | remove | scale | unchanged.

    - `created`, `removed`: all tasks that start or stop, including replacements (`replaced`).
    - `lowest_running`: the minimum number of running tasks during the rollout.
    - `duration_seconds`: the predicted duration, excluding image pulls.
    - `on_node_files`: the nodes where its tasks run directly on the host, without their image.
    - `waits`: what the service waits for before its update starts.
    - `next_runs`: the next three times of a job's schedule.
    - `moved_tag`: set if the service would get another image although its tag is unchanged.
    - `if_crashes`: set if the service would stay below its replica count if its new tasks crashed.
    - `canary`: set if the update begins with a canary.
    - `is_job`: its tasks run to completion, so it has no downtime.
    - `ready`: where new tasks without a health check must listen.
    - `requests`: what happens to the requests of its routes while its tasks are replaced.
    """

    name: str
    stack: str
    action: str
    changes: tuple[ChangeView, ...]
    steps: tuple[PlanStepView, ...]
    replaced: int
    created: int
    removed: int
    lowest_running: int
    wanted: int
    duration_seconds: float
    placement: dict[str, int]
    blocked: str = ""
    on_node_files: tuple[str, ...] = ()
    waits: str = ""
    moved_tag: str = ""
    files: tuple[FileChangeView, ...] = ()
    if_crashes: str = ""
    canary: str = ""
    next_runs: tuple[str, ...] = ()
    is_job: bool = False
    ready: str = ""
    requests: str = ""


class ViolationView(View, frozen=True, kw_only=True):
    """A rule violation in a stack file. `key` is the path of the offending key, which the client resolves to a file
    position.
    """

    code: str
    message: str
    hint: str
    stack: str
    key: str
    file: str = ""
    line: int = 0
    column: int = 0


class EntryPlanView(View, frozen=True, kw_only=True):
    """The change to an entry of the cluster file, such as `users.ann`. `action` is create, update or remove."""

    path: str
    action: str
    changes: tuple[ChangeView, ...] = ()
    line: int = 0


class PlanView(View, frozen=True, kw_only=True):
    """The result of a dry run of a deploy, computed by running the real orchestrator on a copy of the cluster state at version
    `base_version`. `replaced_volumes` are volumes with data that would be replaced by empty ones; `warnings` has the details.

    The plan of a source's commit also has:

    - `digest`: identifies its effect, for `stackd approve --plan`.
    - `deferred`: what its deployment has to wait for.
    - `held_prune`, `skipped`: the stacks whose removal would be held back, and those that would be skipped for their errors.
    - `outline`: a short form as lines of text.
    - `values_hidden`: it has only what may be posted.
    """

    base_version: int
    changes: bool
    services: tuple[ServicePlanView, ...]
    prune: tuple[str, ...]
    refused: str = ""
    refused_hint: str = ""
    warnings: tuple[WarningView, ...] = ()
    violations: tuple[ViolationView, ...] = ()
    replaced_volumes: tuple[str, ...] = ()
    commit: PlannedCommitView | None = None
    digest: str = ""
    deferred: tuple[str, ...] = ()
    held_prune: tuple[str, ...] = ()
    skipped: tuple[str, ...] = ()
    outline: tuple[str, ...] = ()
    environment: str = ""
    is_preview: bool = False
    values_hidden: bool = False
    cluster: tuple[EntryPlanView, ...] = ()
    uploads: tuple[str, ...] = ()
    """The local files and directories that `stackd apply` sends to the cluster."""
    known_level: int = 6
    """The highest feature level whose fields the manager has read in the request. Managers up to level 6 don't report it."""


class LogLineView(View, frozen=True, kw_only=True):
    at: str | None
    task: str
    node: str
    stream: str
    line: str
    warning: str = ""
