"""The records of the replicated state.

Every record is frozen and encoded as an array, so new fields must come last and have a default. Every record has a `key` that
is unique in its table. Decisions and deadlines are stored in cluster time, and no record is a cache.

This module has the desired state that users and sources write (`Node`, `Service`, `Source`). Observed state (`NodeStatus`,
`TaskStatus`, `Rollout`, `SourceStatus`) is in `status`, so that a report never changes a version that a client has read. Enums
and nested records are in `values`.
"""

from __future__ import annotations

from typing import Annotated, ClassVar

import msgspec

from stackd.base.ids import BlobDigest, ManifestDigest, NetworkId, NodeId, RevisionId, ServiceId, SpecDigest, TaskId
from stackd.base.levels import since
from stackd.base.records import Pairs, Record
from stackd.base.time import DAY, SECOND, Duration, Instant
from stackd.engine.state.candidates import STACK_PROMOTION_LEVEL, Candidate
from stackd.engine.state.data_identity import DATA_IDENTITY_LEVEL, DataHistory
from stackd.engine.state.data_operations import DataRollback, Rehearsal, StackData
from stackd.engine.state.declaration import Declaration
from stackd.engine.state.environment_keys import EnvironmentKey
from stackd.engine.state.environments import Preview
from stackd.engine.state.host_policy import EVERYTHING
from stackd.engine.state.log_retention import LogRetention
from stackd.engine.state.manifest import Manifest
from stackd.engine.state.outcomes import OUTCOMES_LEVEL, Cause, ServiceOutcome
from stackd.engine.state.releases import RELEASES_LEVEL, Release, StackHold
from stackd.engine.state.runs import DEPLOYED_RUNS_LEVEL, OneOff, Runs, SkippedRun, StoppedRun
from stackd.engine.state.sign_ins import SIGN_INS_LEVEL, SignIn
from stackd.engine.state.status import (
    Endpoint,
    NetworkStatus,
    NodeStatus,
    Rollout,
    SourceStatus,
    TaskStatus,
    Volume,
    VolumeBackup,
)
from stackd.engine.state.stops import DataAtStop, Stop
from stackd.engine.state.tag_lookups import TAG_LOOKUPS_LEVEL, TagLookup
from stackd.engine.state.task_state import EarlyCheck, Stranded, TaskState
from stackd.engine.state.time_jumps import TimeJump
from stackd.engine.state.user_certificates import UserCertificate
from stackd.engine.state.user_limits import OidcBinding, StackLimit
from stackd.engine.state.values import (
    BACKUPS_LEVEL,
    SYSTEM,
    Acme,
    Approval,
    ApprovedContent,
    Attachment,
    Availability,
    BackupPause,
    BackupTarget,
    Change,
    FailureEvidence,
    FileKey,
    Hold,
    IgnoredKey,
    IngressSettings,
    NextVersion,
    Owner,
    PreviousSpec,
    Principal,
    PushedImage,
    RevisionState,
    Role,
    RootRotation,
    SealedCredentials,
    SealedLogin,
    SentNotification,
    SourceKind,
    StartGate,
    Suspension,
    UserRole,
)
from stackd.spec.stack import (
    ROUTE_RULES_LEVEL,
    ROUTES_LEVEL,
    BackupSettings,
    GenericResource,
    NetworkSpec,
    ServiceSettings,
    TaskSpec,
    UpdateOrder,
)

UPDATE_ORDER_LEVEL = 4
"""Cluster feature level (the set of features that all managers support) from which a service update can wait for its
`depends_on`. Below it, every change is applied at once.
"""

DOCKER_API_LEVEL = 6
"""Cluster feature level from which a service's choice of Docker socket and the spelling of its Docker spec are stored."""

HANDOVER_LEVEL = 6
"""Cluster feature level from which a removed service can keep serving its host names until its successor is ready."""

AUDIT_LEVEL = 6
"""Cluster feature level (the set of features that all managers support) from which audit events are kept after they drop out of
the buffer of recent events.
"""


class Cluster(Record, tag="cluster"):
    """Cluster-wide settings. The table has a single record with the key "default".

    - `address_pools`, `subnet_bits`: the ranges and prefix length for networks without an explicit subnet.
    - `rebalance_tasks`: the number of tasks moved at once to a new or recovered node; 0 disables rebalancing.
    - `lease_ns`: the time without manager contact after which a node stops the tasks that must never run twice at once.
    - `sealed_unlock_key`: the autolock key, encrypted with the cluster key; b"" if autolock is off.
    - `allowed`: the host paths and privileges that non-admin users and git sources may give to services.
    - `file_keys`: the age keys that decrypt files in GitOps sources; new files are encrypted for the last one.
    - `logins`, `images`: credentials by registry, and the images pushed to the cluster.
    - `backup_targets`: the destinations for volume backups.
    - `acme`: the ACME server that issues certificates for public host names.
    - `key_round`: the number of key rotations requested for encrypted networks.
    - `backup`, `last_backup`: the backup schedule for the cluster state, and the latest result.
    - `docker_settings`: opaque JSON that is stored for Docker clients.
    - `docker_ingress`: their replacement for the listed `ingress` network. It has no name if they have only removed that.
    - `ingress`: the settings of the ingress proxies.
    - `audit_days`: the retention of the audit log.
    - `paused_backups`: the volumes whose scheduled backups wait for a user to resume them.
    - `notify`, `notified`, `notify_error`: the secrets with the cluster-wide notification targets, the notifications sent to
      them, and the last delivery error.
    - `pushed_image_retention_ns`: the age at which a pushed image that nothing needs is removed; 0 keeps all.
    - `certificate_expiries`: the expiry of each user-supplied certificate that a route uses, by the name of its secret.
    """

    id: str
    created_at: Instant
    history_limit: int = 5
    feature_level: int = 1
    key: str = "default"
    address_pools: tuple[str, ...] = ("10.0.0.0/8",)
    subnet_bits: int = 20
    rebalance_tasks: int = 0
    lease_ns: Duration = Duration(15 * SECOND)
    sealed_unlock_key: bytes = b""
    allowed: Annotated[tuple[str, ...], since(2)] = EVERYTHING
    file_keys: Annotated[tuple[FileKey, ...], since(3)] = ()
    logins: Annotated[tuple[SealedLogin, ...], since(4)] = ()
    images: Annotated[tuple[PushedImage, ...], since(4)] = ()
    backup_targets: Annotated[tuple[BackupTarget, ...], since(BACKUPS_LEVEL)] = ()
    acme: Annotated[Acme | None, since(ROUTES_LEVEL)] = None
    key_round: Annotated[int, since(5)] = 0
    backup: Annotated[BackupSettings | None, since(BACKUPS_LEVEL)] = None
    last_backup: Annotated[VolumeBackup | None, since(BACKUPS_LEVEL)] = None
    docker_settings: Annotated[str, since(5)] = ""
    audit_days: Annotated[int, since(AUDIT_LEVEL)] = 90
    version: Annotated[int, since(DOCKER_API_LEVEL)] = 0
    data_path_port: Annotated[int, since(DOCKER_API_LEVEL)] = 0
    notify: Annotated[tuple[str, ...], since(6)] = ()
    notified: Annotated[tuple[SentNotification, ...], since(6)] = ()
    notify_error: Annotated[str, since(6)] = ""
    pushed_image_retention_ns: Annotated[Duration, since(6)] = Duration(0)
    paused_backups: Annotated[tuple[BackupPause, ...], since(6)] = ()
    ingress: Annotated[IngressSettings, since(ROUTE_RULES_LEVEL)] = IngressSettings()
    certificate_expiries: Annotated[tuple[tuple[str, Instant], ...], since(6)] = ()
    log_retention: Annotated[LogRetention, since(6)] = LogRetention()
    docker_ingress: Annotated[NetworkSpec | None, since(DOCKER_API_LEVEL)] = None
    data_history: Annotated[DataHistory, since(DATA_IDENTITY_LEVEL)] = DataHistory()
    failed_lookups: Annotated[tuple[TagLookup, ...], since(TAG_LOOKUPS_LEVEL)] = ()
    environment_keys: Annotated[tuple[EnvironmentKey, ...], since(7)] = ()
    declaration: Annotated[Declaration, since(7)] = Declaration()
    time_jumps: Annotated[tuple[TimeJump, ...], since(7)] = ()
    data_rollback: Annotated[DataRollback | None, since(7)] = None
    rehearsal: Annotated[Rehearsal | None, since(7)] = None
    name: Annotated[str, since(7)] = ""
    dashboard: Annotated[str, since(SIGN_INS_LEVEL)] = ""
    """The host name under which the entry nodes serve the dashboard, if any."""


ENTRY_LABEL = "stackd.entry"
"""Node label that makes a node run the HTTP ingress proxy. Its value is `on`, or the HTTP and HTTPS ports, such as
`8080:8443`.
"""


class Node(Record, tag="node"):
    """The desired state of a node. If `leaving` is set, the node is deleted as soon as it is no longer a manager."""

    id: NodeId
    created_at: Instant
    version: int = 0
    role: Role = Role.WORKER
    availability: Availability = Availability.ACTIVE
    labels: Pairs = ()
    leaving: bool = False
    is_drain_forced: Annotated[bool, since(8)] = False
    """True if its drain doesn't wait for running migrations."""

    @property
    def key(self) -> str:
        return self.id


COMPOSE_KEYS_LEVEL = 6
"""The cluster feature level that introduced the record of a stack's ignored Compose keys."""


class Stack(Record, tag="stack"):
    """A deployed stack, identified by its name.

    `ignored_keys` are the keys in its file that are not in effect. None means that it was deployed by an older stackd or
    client, which ignores keys such as `network_mode` without recording them.
    """

    name: str
    owner: Owner
    created_at: Instant
    updated_at: Instant
    version: int = 0
    revision: RevisionId = RevisionId("")
    ignored_keys: Annotated[tuple[IgnoredKey, ...] | None, since(COMPOSE_KEYS_LEVEL)] = None
    environment: Annotated[str, since(6)] = ""
    preview: Annotated[Preview | None, since(6)] = None
    suffix: Annotated[str, since(6)] = ""
    stop: Annotated[Stop | None, since(7)] = None
    """Set while the whole stack is stopped. New services inherit it."""
    data: Annotated[StackData, since(7)] = StackData()
    external_volumes: Annotated[tuple[str, ...], since(8)] = ()

    @property
    def key(self) -> str:
        return self.name


class Service(Record, tag="service"):
    """The desired state of a service. `name` includes the stack prefix (`shop_web`), and `spec` is the digest of its task spec.

    `version` changes with every write, and `spec_version` is the version at which the current spec was submitted. `iteration`
    starts at 1 for a job and increases with each new spec; it is 0 for other services. `allowed` lists the host paths and
    privileges that the spec's submitter was permitted. `next` is a newer version that waits for the service's dependencies.
    `reads_label_rules` is set once its Traefik and Caddy labels are read in full (`state.routes`).
    """

    id: ServiceId
    stack: str
    name: str
    spec: SpecDigest
    settings: ServiceSettings
    created_at: Instant
    updated_at: Instant
    version: int = 0
    spec_version: int = 0
    previous: PreviousSpec | None = None
    removing: bool = False
    frozen: str = ""
    revision: RevisionId = RevisionId("")
    override: bool = False
    iteration: int = 0
    allowed: Annotated[tuple[str, ...], since(2)] = EVERYTHING
    next: Annotated[NextVersion | None, since(UPDATE_ORDER_LEVEL)] = None
    default_executor: Annotated[str, since(6)] = ""
    """The executor for specs that name none (see `executor_choice`)."""
    keeps_serving: Annotated[bool, since(HANDOVER_LEVEL)] = False
    """True while a removed service keeps its tasks, addresses and routes for a handover or a job (`commands.handover`)."""
    docker_spelling: Annotated[bytes, since(DOCKER_API_LEVEL)] = b""
    """The spelling of the spec in a Docker client's last request. Only `docker_api.spelling` interprets it."""
    reads_label_rules: Annotated[bool, since(ROUTE_RULES_LEVEL)] = False
    runs: Annotated[Runs | None, since(6)] = None
    one_off: Annotated[OneOff | None, since(6)] = None
    has_worked: Annotated[bool, since(7)] = False
    """True if `spec` had worked before the last change. `update.versions` also knows whether it has since."""
    outgoing: Annotated[tuple[PreviousSpec, ...], since(7)] = ()
    """The versions other than `previous` that tasks still ran at the last change. Their specs last only as long as the tasks.
    """
    stopped_run: Annotated[StoppedRun | None, since(DEPLOYED_RUNS_LEVEL)] = None
    skipped_run: Annotated[SkippedRun | None, since(DEPLOYED_RUNS_LEVEL)] = None
    orders_routers: Annotated[bool, since(7)] = False
    """True once its Traefik routers are chosen as Traefik does, and fail closed (`manager.ingress.host_plan`)."""
    default_rule: Annotated[str, since(7)] = ""
    """The cluster's default rule for Traefik routers when the service was last changed."""
    knows_drain_order: Annotated[bool, since(7)] = False
    """False until its first deployment at feature level 7. Before, `x-stackd.drain: stop-first` was stored like an unset key.
    """
    stop: Annotated[Stop | None, since(7)] = None
    data_at_stop: Annotated[DataAtStop | None, since(8)] = None
    served_at_stop: Annotated[tuple[str, ...], since(8)] = ()
    """The routes and published ports that its tasks served before a stop deleted them (`orchestrate.served_ports`)."""

    @property
    def key(self) -> str:
        return self.id

    @property
    def is_deployed_job(self) -> bool:
        """Return True for a job that runs when it is deployed, such as a migration."""
        return bool(self.iteration) and self.settings.run is None

    @property
    def current_stop(self) -> StoppedRun | None:
        stop = self.stopped_run
        return stop if stop is not None and stop.iteration == self.iteration and self.is_deployed_job else None

    @property
    def current_skip(self) -> SkippedRun | None:
        skip = self.skipped_run
        return skip if skip is not None and skip.iteration == self.iteration else None

    @property
    def is_triggered(self) -> bool:
        """Return True for a job that runs only on a schedule or when started by hand, and not when it is deployed."""
        return self.settings.run is not None

    @property
    def is_shutting_down(self) -> bool:
        """Return True if the service was removed and its tasks should stop. A removed service may first keep serving until its
        replacement is ready.
        """
        return self.removing and not self.keeps_serving

    @property
    def submitted(self) -> Service:
        """Return the service as it was last submitted: with its queued update applied, if one is waiting for the service's
        dependencies.
        """
        version = self.next
        if version is None:
            return self
        return msgspec.structs.replace(
            self, spec=version.spec, settings=version.settings, spec_version=version.spec_version, allowed=version.allowed
        )


class SpecRow(Record, tag="spec"):
    """A content-addressed task spec, which services and tasks reference by digest.

    `staged_at` is the upload time. It protects a new spec from garbage collection until its service is deployed.
    """

    digest: SpecDigest
    spec: TaskSpec
    staged_at: Instant = Instant(0)

    @property
    def key(self) -> str:
        return self.digest


class Blob(Record, tag="blob"):
    """The content of a config or secret. Secrets are `sealed`, that is, encrypted with the cluster key."""

    digest: BlobDigest
    data: bytes
    sealed: bool = False
    staged_at: Instant = Instant(0)

    @property
    def key(self) -> str:
        return self.digest

    def __repr__(self) -> str:
        return f"Blob(digest={self.digest!r}, sealed={self.sealed}, data=<{len(self.data)} bytes>)"


class Task(Record, tag="task"):
    """One execution of a service's spec in a slot. Replicated services use slots 1..N; global services use slot 0 and the node.

    - `restarts`: the slot's restart times under this spec, as far as the restart policy counts them. They survive a leader
      change.
    - `rollout`: the generation of the rollout that created the task, or 0.
    - `replaces`: the task being replaced, whose host ports and reservations this task may reuse.
    - `version`: the state version at creation, which orders a slot's tasks even if their timestamps are equal.
    - `attachments`: the task's addresses, one per network. They are freed when it has stopped.
    - `generic`: the generic resources assigned on its node, by name if the node names them.
    - `iteration`: the job iteration, or 0 if the service is not a job.
    - `order`: overrides the update order: stop-first if both tasks cannot fit at once, start-first for a move.
    - `overlap_until`: the deadline for stopping the old task of a move; 0 waits until this task runs.
    - `failures`, `failing_since`: the number of earlier failed tasks of this spec in the slot, and the time of the first.
    - `is_canary`: the task runs beside its slot's old task, until the update adopts or stops it (`update.canary`).
    - `why_made`, `why_stopped`: short reasons that are shown to users.
    """

    id: TaskId
    service_id: ServiceId
    slot: int
    spec: SpecDigest
    desired: TaskState
    created_at: Instant
    node_id: NodeId = NodeId("")
    spec_version: int = 0
    gate: StartGate | None = None
    restarts: tuple[Instant, ...] = ()
    rollout: int = 0
    replaces: TaskId = TaskId("")
    revision: RevisionId = RevisionId("")
    version: int = 0
    attachments: tuple[Attachment, ...] = ()
    generic: tuple[GenericResource, ...] = ()
    iteration: int = 0
    order: UpdateOrder | None = None
    overlap_until: Instant = Instant(0)
    failures: Annotated[int, since(2)] = 0
    why_made: Annotated[str, since(2)] = ""
    why_stopped: Annotated[str, since(2)] = ""
    failing_since: Annotated[Instant, since(2)] = Instant(0)
    is_canary: Annotated[bool, since(6)] = False
    network_task: Annotated[TaskId, since(6)] = TaskId("")
    """The task whose network namespace this one shares. The scheduler chooses it together with the node."""
    is_displaced: Annotated[bool, since(7)] = False
    """True if the task was stopped for planned work on its node, such as a drain."""
    stranded: Annotated[Stranded | None, since(7)] = None
    """Set from the task's eviction from a silent node until it is replaced or adopted."""
    early_check: Annotated[EarlyCheck | None, since(7)] = None
    short_runs: Annotated[int, since(8)] = 0
    """The number of tasks in a row before this one that ended soon after their start (`restart_rules.count_short_runs`)."""
    held_since: Annotated[int, since(8)] = 0
    """The state version at which the task had to leave its node, while it stays for a migration or a member, or 0."""
    must_serve: Annotated[tuple[str, ...], since(8)] = ()
    """The routes and published ports that its predecessor served (`orchestrate.served_ports`)."""
    is_withdrawn: Annotated[bool, since(8)] = False
    """True while it gets no new connections, because it is unhealthy and another task isn't."""

    @property
    def key(self) -> str:
        return self.id


class Source(Record, tag="source"):
    """A GitOps source of stacks: a directory, or a git repository with a ref and a path.

    - `node`: the node that has the directory, since the same path may hold other files on another node.
    - `moved`: the location has changed, so stacks missing there are pruned only after approval.
    - `allowed`: the host paths and privileges that its stacks may use, or None to use the cluster's allowlist.
    - `credentials`: the repository credentials, or None to use those of the polling host.
    - `signers`: the keys of which one must have signed each commit, or "" if no signature is required.
    - `reverts`: a failed commit is reverted to the last converged one.
    - `new_names`: files such as `app.compose.yaml` count as stacks. False for a source that an earlier release added.
    - `environment`, `suffix`: the environment whose overlays are merged into its stacks, and the text appended to their names.
    - `after`, `after_time_ns`: deploy only commits that have been healthy for that time in the source `after` (`promotion`).
    """

    name: str
    kind: SourceKind
    location: str
    ref: str = ""
    path: str = ""
    interval_ns: Duration = Duration(0)
    node: Annotated[NodeId, since(2)] = NodeId("")
    moved: Annotated[bool, since(2)] = False
    allowed: Annotated[tuple[str, ...] | None, since(2)] = None
    credentials: Annotated[SealedCredentials | None, since(2)] = None
    suspension: Annotated[Suspension | None, since(2)] = None
    hold: Annotated[Hold | None, since(2)] = None
    needs_approval: Annotated[bool, since(2)] = False
    approval: Annotated[Approval | None, since(2)] = None
    signers: Annotated[str, since(4)] = ""
    reverts: Annotated[bool, since(4)] = False
    new_names: Annotated[bool, since(6)] = False
    environment: Annotated[str, since(6)] = ""
    suffix: Annotated[str, since(6)] = ""
    after: Annotated[str, since(6)] = ""
    after_time_ns: Annotated[Duration, since(6)] = Duration(0)
    manages_cluster: Annotated[bool, since(7)] = False
    held_stacks: Annotated[tuple[StackHold, ...], since(RELEASES_LEVEL)] = ()
    approved_content: Annotated[ApprovedContent | None, since(8)] = None
    resumed_at: Annotated[Instant, since(RELEASES_LEVEL)] = Instant(0)
    """The time of the last `source resume`. Its change makes the poller submit a commit that it has submitted before."""

    @property
    def key(self) -> str:
        return self.name

    @property
    def configuration(self) -> Source:
        """Return the source as it was added or updated, without what syncs, rollbacks, pauses and approvals have recorded."""
        unpaused = msgspec.structs.replace(self, suspension=None, hold=None, held_stacks=(), resumed_at=Instant(0))
        return msgspec.structs.replace(unpaused, moved=False, approval=None, approved_content=None)


class Revision(Record, tag="revision"):
    """One deployed state of a GitOps source: a commit, a snapshot of a directory, or a manual `apply`.

    - `label`: the commit ID, or a digest of the directory's content.
    - `manifests`: the deployed stacks, or () if they are not retained.
    - `changes`, `unlisted`: the listed changes, and the number of further changes.
    - `back_from`: if this revision is a revert, the commit that was reverted.
    - `approved_by`: the approver, if approval was required.
    - `left`: the stacks whose changes were deferred.
    - `reverts`: on failure, revert to the last converged revision.
    - `covers_all_services`: the result includes the services that the revision did not change. Earlier releases left them out.
    - `healthy_since`: the time since which all its services have run without a failure, or 0. It is final once the source has a
      newer revision, and is recorded only for sources that take part in promotion.
    - `is_preview`: its stacks were previews.
    - `problem`: a failure of its tasks, responses or runs that keeps `healthy_since` at 0.
    - `cause`: why it has failed or was rolled back.
    - `has_outcomes`: outcomes were stored when it began. Other revisions are reverted only as earlier releases would have.
    """

    id: RevisionId
    source: str
    label: str
    state: RevisionState
    created_at: Instant
    stacks: tuple[str, ...] = ()
    services: tuple[ServiceId, ...] = ()
    author: str = ""
    subject: str = ""
    message: str = ""
    finished_at: Instant = Instant(0)
    principal: Principal = SYSTEM
    manifests: Annotated[tuple[ManifestDigest, ...], since(2)] = ()
    changes: Annotated[tuple[Change, ...], since(2)] = ()
    unlisted: Annotated[int, since(2)] = 0
    back_from: Annotated[str, since(2)] = ""
    approved_by: Annotated[str, since(2)] = ""
    left: Annotated[tuple[str, ...], since(4)] = ()
    reverts: Annotated[bool, since(4)] = False
    evidence: Annotated[tuple[FailureEvidence, ...], since(4)] = ()
    covers_all_services: Annotated[bool, since(6)] = False
    healthy_since: Annotated[Instant, since(6)] = Instant(0)
    is_preview: Annotated[bool, since(6)] = False
    cause: Annotated[Cause | None, since(OUTCOMES_LEVEL)] = None
    has_outcomes: Annotated[bool, since(OUTCOMES_LEVEL)] = False
    problem: Annotated[str, since(7)] = ""
    phases: Annotated[tuple[tuple[str, Duration], ...], since(7)] = ()
    """The parts of its duration (`outcome.phases`)."""
    is_undone: Annotated[bool, since(7)] = False
    """A rollback with data has returned to an earlier revision, which has discarded what this one's migrations did."""
    changed: Annotated[tuple[str, ...] | None, since(RELEASES_LEVEL)] = None
    """The stacks that it released, removed or freed from a hold, and all that a user deployed. None if that wasn't recorded."""
    held: Annotated[tuple[str, ...], since(RELEASES_LEVEL)] = ()
    """The stacks that differ from its commit because a rollback holds. `manifests` has what they run."""
    is_partial: Annotated[bool, since(RELEASES_LEVEL)] = False
    """It rolls back or retries only the `changed` stacks. Their source stays at the commit `label`."""
    promotes_stacks: Annotated[bool, since(STACK_PROMOTION_LEVEL)] = False
    """Its commit has `promote: stack`."""
    is_hotfix: Annotated[bool, since(STACK_PROMOTION_LEVEL)] = False
    """A user has deployed the stacks that aren't `left` from a commit which the upstream hasn't tested."""
    drifted: Annotated[tuple[str, ...], since(RELEASES_LEVEL)] = ()
    """The stacks whose manual changes it has kept."""

    @property
    def key(self) -> str:
        return self.id


class Event(Record, tag="event"):
    """An entry in the event ring buffer that `stackd events` shows.

    `kind` is a dotted name such as `task.failed` or `rollout.paused`. `revision` is the revision that caused the event, if any.
    """

    seq: int
    at: Instant
    kind: str
    subject: str
    message: str
    stack: str = ""
    principal: Principal = SYSTEM
    revision: Annotated[RevisionId, since(2)] = RevisionId("")
    count: Annotated[int, since(8)] = 1
    """The number of equal events that this one stands for. If there were several, the first was at `first_at`."""
    first_at: Annotated[Instant, since(8)] = Instant(0)

    @property
    def key(self) -> str:
        return f"{self.seq:020d}"


class AuditEntry(Record, tag="audit-entry"):
    """An event that was moved to the long-term audit log when it dropped out of the buffer of recent events. `number` is its
    sequence number among the entries of the same actor (the user, git source or node that caused the event).
    """

    needs_level: ClassVar[int] = AUDIT_LEVEL

    number: int
    event: Event

    @property
    def key(self) -> str:
        return f"{self.event.principal}/{self.number}"


class AuditQueue(Record, tag="audit-queue"):
    """The range of audit log entries of one user, GitOps source or node. They have the numbers from `first` up to, but not
    including, `end`.
    """

    needs_level: ClassVar[int] = AUDIT_LEVEL

    principal: Principal
    first: int = 0
    end: int = 0

    @property
    def key(self) -> str:
        return str(self.principal)

    def entry_key(self, number: int) -> str:
        """Return the table key of the audit log entry with the given number."""
        return f"{self.principal}/{number}"


OVERLAY = "overlay"
NODE_LOCAL = frozenset({"bridge", "host", "none", "null", "macvlan", "ipvlan"})
"""Network drivers that are local to a node, which manages their addresses itself."""


class Network(Record, tag="network"):
    """The desired state of a network, keyed by its cluster-wide name. `stack` is its owner, or "" if it was created manually.

    If `removing` is set, it is deleted once no service or task uses it. The same applies to configs and secrets.
    """

    name: str
    id: NetworkId
    spec: NetworkSpec
    created_at: Instant
    updated_at: Instant
    stack: str = ""
    version: int = 0
    removing: bool = False

    @property
    def key(self) -> str:
        return self.name


class Config(Record, tag="config"):
    """A named config. `digest` identifies its data, which is stored separately; tasks reference the data by digest, not the
    config.

    `stack` is the stack that defines it, or "" if it was created manually.
    """

    name: str
    id: str
    digest: BlobDigest
    created_at: Instant
    updated_at: Instant
    stack: str = ""
    labels: Pairs = ()
    template: str = ""
    version: int = 0
    removing: bool = False

    @property
    def key(self) -> str:
        return self.name


class Secret(Record, tag="secret"):
    """A named secret. `digest` identifies its encrypted data, which is stored separately. With a `driver`, a plugin provides
    the data instead.
    """

    name: str
    id: str
    digest: BlobDigest
    created_at: Instant
    updated_at: Instant
    stack: str = ""
    labels: Pairs = ()
    template: str = ""
    driver: str = ""
    driver_options: Pairs = ()
    version: int = 0
    removing: bool = False

    @property
    def key(self) -> str:
        return self.name


class CertificateAuthority(Record, tag="authority"):
    """The cluster's certificate authority. The table has a single record with the key "default".

    The root key and the join token secrets are sealed with the cluster key. `sealed_key` is b"" if the cluster lacks the root
    key and cannot sign. `issuer` and `cluster` identify the root key and the cluster in certificates. During a `rotation`, both
    roots are trusted and the new one signs.
    """

    cluster: str
    root_pem: bytes
    issuer: str
    sealed_key: bytes
    sealed_secrets: bytes
    created_at: Instant
    certificate_life_ns: Duration = Duration(90 * DAY)
    rotation: RootRotation | None = None
    version: int = 0
    key: str = "default"

    def __repr__(self) -> str:
        return f"Authority(cluster={self.cluster!r}, issuer={self.issuer!r}, rotating={self.rotation is not None})"


class User(Record, tag="user"):
    """A remote user. A client certificate is valid only while this record exists, and only up to its role."""

    name: str
    role: UserRole
    created_at: Instant
    version: int = 0
    generation: Annotated[int, since(6)] = 0
    """A number that differs from that of every earlier user with this name. A client certificate is bound to it, so recreating
    a removed user does not make old certificates valid again.
    """
    limit: Annotated[StackLimit | None, since(6)] = None
    oidc: Annotated[OidcBinding | None, since(6)] = None
    certificate: Annotated[UserCertificate | None, since(8)] = None
    """The latest certificate. It only serves to announce the expiry, and grants nothing."""

    @property
    def key(self) -> str:
        return self.name


class AttachedContainer(Record, tag="guest"):
    """A standalone container that is attached to cluster networks.

    `id` is its Docker container ID, and `runs` is reported by its node. It keeps its `attachments` while stopped, until it is
    detached or removed.
    """

    needs_level: ClassVar[int] = 5

    id: TaskId
    name: str
    node_id: NodeId
    created_at: Instant
    attachments: tuple[Attachment, ...] = ()
    runs: bool = True
    aliases: Annotated[Pairs, since(DOCKER_API_LEVEL)] = ()
    """Its additional DNS names, as pairs of a network ID and a name."""

    def aliases_on(self, network: NetworkId) -> tuple[str, ...]:
        return tuple(alias for holder, alias in self.aliases if holder == network)

    @property
    def key(self) -> str:
        return self.id


class Certificate(Record, tag="certificate"):
    """The TLS certificate of a host name: a PEM `chain` and a private key sealed with the cluster key.

    The record with the host "" is the root of the cluster's internal CA, which signs for names that are not public.
    """

    needs_level: ClassVar[int] = ROUTES_LEVEL

    host: str
    chain: bytes
    sealed_key: bytes
    issued_at: Instant
    renew_at: Instant
    until: Instant
    directory: Annotated[str, since(8)] = ""
    """The ACME server that issued it, if that is known."""
    former_until: Annotated[Instant, since(8)] = Instant(0)
    """For a renewed root, the expiry of the earlier one, which clients may still have in their trust stores."""

    @property
    def key(self) -> str:
        return self.host

    def __repr__(self) -> str:
        return f"Certificate(host={self.host!r}, until={self.until})"


class CertificateOrder(Record, tag="name-order"):
    """A pending ACME order for a host name.

    Ingress nodes serve `answer` for the challenge `token`. `url` is the order's URL, or "" before it is created, and
    `sealed_key` is the certificate's future key. After an error (`trouble`), the order is retried at `next_try`. `attempts`
    counts rejections by the ACME server.
    """

    needs_level: ClassVar[int] = ROUTES_LEVEL

    host: str
    token: str = ""
    answer: str = ""
    url: str = ""
    sealed_key: bytes = b""
    attempts: int = 0
    trouble: str = ""
    next_try: Instant = Instant(0)

    @property
    def key(self) -> str:
        return self.host

    def __repr__(self) -> str:
        return f"NameOrder(host={self.host!r}, url={self.url!r}, attempts={self.attempts})"


Row = (
    Cluster
    | Node
    | NodeStatus
    | Stack
    | Service
    | SpecRow
    | Blob
    | Task
    | TaskStatus
    | Rollout
    | Source
    | SourceStatus
    | Revision
    | Event
    | Network
    | NetworkStatus
    | Endpoint
    | Config
    | Secret
    | CertificateAuthority
    | User
    | Volume
    | Manifest
    | AttachedContainer
    | Certificate
    | CertificateOrder
    | AuditEntry
    | AuditQueue
    | ServiceOutcome
    | SignIn
    | Candidate
    | Release
)
"""Union of all stored record types."""
