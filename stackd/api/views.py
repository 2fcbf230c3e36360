"""Public records, `stackd/v1`: what clients and `-o json` see. Names instead of ids, RFC 3339 times, states as words,
secrets never. They are separate from the stored records, so that those may change."""

from __future__ import annotations

from datetime import UTC, datetime
from functools import lru_cache

import msgspec

from stackd.base.time import MILLISECOND, SECOND, Instant

API_VERSION = "stackd/v1"


class View(msgspec.Struct, frozen=True, kw_only=True, omit_defaults=False):
    """Base of public records: JSON objects with snake_case keys."""


def rfc3339(at: Instant) -> str | None:
    """An instant as people and machines read it, to the millisecond, in UTC; None for 0, which means never."""
    if not at:
        return None
    seconds, rest = divmod(at, SECOND)
    return f"{_second(seconds)}.{rest // MILLISECOND:03d}Z"


@lru_cache(4096)
def _second(seconds: int) -> str:
    """A list of thousands has two times in each item, and few seconds in which all of it happened."""
    return datetime.fromtimestamp(seconds, UTC).isoformat().removesuffix("+00:00")


class PortView(View, frozen=True, kw_only=True):
    target: int
    published: int
    protocol: str
    mode: str


class ProblemView(View, frozen=True, kw_only=True):
    """Something that isn't as it should be. `level` is act (it needs somebody) | know (it may pass by itself, or does no harm).
    `kind` is failing | given-up | waiting | underway | paused | frozen | rolled-back | by-hand for services, else node |
    source | held-back | warning, `code` that of an error. `what` and `why` together are a sentence. `evidence` is the end of
    the task's log, `effect` what still works or doesn't, `next` what can be done. `revision` is the commit that the subject is
    at, `file` and `line` what that changed of it."""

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


class TaskView(View, frozen=True, kw_only=True):
    """A task. `desired_state` and `state` are words such as `running`. `ports` are those of its node that it was given for
    what the service publishes without a number. `failures` counts the tasks of the same spec that have failed in its slot
    before it. `last_lines` are the end of its log, if it has failed. `why_made` and `why_stopped` say for what reason it was
    made, and told to stop. `revision` is the commit that its service was at, `file` and `line` what that changed of it.
    `current`: it is as its service says now."""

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


class RolloutView(View, frozen=True, kw_only=True):
    state: str
    message: str
    started_at: str | None
    completed_at: str | None
    total: int
    done: int
    failed: int


class RefusalView(View, frozen=True, kw_only=True):
    """Why a task gets nowhere by waiting for it, and since when that is so."""

    reason: str
    at: str | None


class ServiceView(View, frozen=True, kw_only=True):
    """A service. `running` counts tasks that run the current or an older spec, `updated` those that run the current one.
    Of a job `replicas` is how many runs have to complete, `completed` how many have; `iteration` counts how often the job as a
    whole was started (0: the service is no job). `refused`: a task of it won't run as things are. `failures` counts the tasks
    that have failed, as long as it hasn't converged again. `problem` says what is wrong with it. `has_previous`: it can be
    rolled back."""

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


class WarningView(View, frozen=True, kw_only=True):
    """Something that people should know although nothing has failed."""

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


class NodeView(View, frozen=True, kw_only=True):
    """A node. `role` is the one it shall have, `certificate_role` the one it has ("" without a certificate).
    `manager_status` is leader | reachable | unreachable, "" for one that is no manager. `self` marks the manager that
    answers. `reserved_...` is what its tasks reserve of what it has. `version` is that of its stackd."""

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


class BackupView(View, frozen=True, kw_only=True):
    """The last good backup of a volume, None as `at` if there is none; `error` is why one has failed after it. `added_bytes` of
    it were new to the target, and for `held_seconds` nobody could write."""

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


class ClusterView(View, frozen=True, kw_only=True):
    """The cluster's settings. `rebalance_tasks` are moved at a time when a node joins or comes back; 0 is off. Networks without
    subnets of their own get /`subnet_bits` out of `address_pools`. `allowed` is what the stack files of deployers and of git
    sources may ask of hosts: absolute paths, or "host" for everything. The state itself is backed up to the target `backup_to`,
    "" if it isn't."""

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


class RootRotationView(View, frozen=True, kw_only=True):
    """A root certificate that is being replaced. `behind` are the nodes that still use the old one."""

    digest: str
    started_at: str | None
    behind: tuple[str, ...]


class ClusterInfoView(View, frozen=True, kw_only=True):
    """The cluster as a whole. `root_digest` is what join tokens name, "" while the cluster has no certificates."""

    cluster: ClusterView
    leader: str
    managers: tuple[str, ...]
    nodes: int
    nodes_ready: int
    autolock: bool
    root_digest: str
    certificate_life_seconds: int
    rotation: RootRotationView | None


class UserView(View, frozen=True, kw_only=True):
    """A person who may call from afar. `role` is viewer | deployer | admin."""

    name: str
    role: str
    created_at: str | None


class SubnetView(View, frozen=True, kw_only=True):
    subnet: str
    gateway: str
    ip_range: str


class AttachmentView(View, frozen=True, kw_only=True):
    """A container that is no task, on a network. `state` is running | stopped."""

    network: str
    network_id: str
    container: str
    container_id: str
    node: str
    addresses: tuple[str, ...]
    state: str


class NetworkView(View, frozen=True, kw_only=True):
    """A network. `state` is ready | waiting (for a subnet; `message` says why) | removing (once nothing uses it).
    `addresses` of `capacity` are in use; both are 0 where stackd doesn't give them out. `services` are those attached, and
    `containers` are no tasks: somebody has attached them."""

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
    """How far nodes are with their keys for encrypted networks: `nodes` have somebody there, `waiting` are to get a new one."""

    nodes: int
    waiting: tuple[str, ...]


class NetworkNodeView(View, frozen=True, kw_only=True):
    """A network on one node: how many `tasks` the node has there, and what isn't as it is to be, in words."""

    network: str
    node: str
    tasks: int
    faults: tuple[str, ...]


class VolumeView(View, frozen=True, kw_only=True):
    """The copy of a volume on one node. `state` is current (it has the data of the slots in `used_by`), stale (kept,
    and mounted by nobody) or removing. `since` is when something was first written to it."""

    name: str
    node: str
    node_id: str
    node_state: str
    state: str
    used_by: tuple[str, ...]
    since: str | None
    backup: BackupView | None = None


class ConfigView(View, frozen=True, kw_only=True):
    """A config without its content. `state` is ready | removing; `services` are those that use it."""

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
    """A secret; its content is never shown, nor its size."""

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
    """The public half of a key that files in sources are encrypted for."""

    recipient: str
    created_at: str | None


class SuspensionView(View, frozen=True, kw_only=True):
    """A source that isn't followed. `until` None: until somebody resumes it."""

    reason: str
    principal: str
    at: str | None
    until: str | None


class HoldView(View, frozen=True, kw_only=True):
    """Somebody went back from this commit. The source stays where that led until it has another one."""

    commit: str
    principal: str
    at: str | None


class WaitView(View, frozen=True, kw_only=True):
    """A stack ("": all of them) of which the source's newest state isn't deployed yet. `reason` is approval | window; `until`
    is when its window opens, None if nobody knows."""

    stack: str
    reason: str
    since: str | None
    until: str | None


class SourceView(View, frozen=True, kw_only=True):
    """A source. `state` is how its last revision has ended, `standing` how things are now: suspended, error (the last look
    failed), held (at an earlier revision: `hold`), awaiting-approval (the commit `awaits`), held-back (removals wait for an
    approval: `held_prune`), failed, degraded or progressing (a service that it owns), waiting (for a window: `waits`), else the
    `state`. `moved`: it leads to another place than before, and lacks stacks there. `allowed` is what its stacks may ask of
    hosts, None: what the cluster says. `untold` is why somebody wasn't told of its news. `credentials` names what the cluster
    has to open it, never what that is. `node` has the directory. `interval_seconds` 0: what the manager was started with."""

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


class NewerImageView(View, frozen=True, kw_only=True):
    """The tag of `image` stands for something else than what `services` run."""

    image: str
    services: tuple[str, ...]


class NameView(View, frozen=True, kw_only=True):
    """A host name, with its path if it has one, that leads to a port of a service. `message` is why it isn't `served`, has no
    https, or gets no new certificate."""

    name: str
    service: str
    port: int
    served: bool
    https: bool
    https_until: str | None = None
    message: str = ""
    https_renews_at: str | None = None


class StatusView(View, frozen=True, kw_only=True):
    """`stackd status`. `sync` is synced | out-of-sync | error | unknown; `health` is healthy | progressing | degraded |
    failed; `converged` is over all stacks, those among them whose removal is `held_back` until somebody approves it.
    `troubles` is of nodes; `problems` is all that is wrong, what needs somebody first (None from a manager that is older).
    `backups` are the last ones of volumes that have a schedule, `names` the host names that lead to services."""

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


class CallerView(View, frozen=True, kw_only=True):
    """Who calls. `role` is viewer | deployer | admin."""

    name: str
    role: str


class EventView(View, frozen=True, kw_only=True):
    """`revision` is the commit that has caused it, if one has, `file` and `line` what that changed of the subject."""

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


class ChangeView(View, frozen=True, kw_only=True):
    """One field that a plan changes, with the place it was written; secrets are shown as changed, never as text."""

    field: str
    before: str
    after: str
    file: str = ""
    line: int = 0
    column: int = 0


class PlanStepView(View, frozen=True, kw_only=True):
    """One thing that would happen, at seconds from the start as forecast."""

    at_seconds: float
    action: str
    task: str
    node: str
    reason: str


class ServicePlanView(View, frozen=True, kw_only=True):
    """`action` is create | update | remove | scale | unchanged. `created` and `removed` count every task that starts or
    ends, also those that replace one another (`replaced`). `lowest_running` is the lowest number of running tasks
    during the rollout, `duration_seconds` the forecast (without image pulls). On the nodes in `on_node_files` its tasks run on
    the files of the node, and elsewhere on those of their image. `waits`: for what, before its turn comes."""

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


class ViolationView(View, frozen=True, kw_only=True):
    """Something in the file of a stack that may not be. `key` is the path under which the file says it, which the client turns
    into a place."""

    code: str
    message: str
    hint: str
    stack: str
    key: str
    file: str = ""
    line: int = 0
    column: int = 0


class PlanView(View, frozen=True, kw_only=True):
    """What a deploy would do, from the real engine run forward on a copy of the live state at `base_version`."""

    base_version: int
    changes: bool
    services: tuple[ServicePlanView, ...]
    prune: tuple[str, ...]
    refused: str = ""
    refused_hint: str = ""
    warnings: tuple[WarningView, ...] = ()
    violations: tuple[ViolationView, ...] = ()


class LogLineView(View, frozen=True, kw_only=True):
    at: str | None
    task: str
    node: str
    stream: str
    line: str
    warning: str = ""
