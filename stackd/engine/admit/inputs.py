"""The inputs that the leader passes to the orchestration engine: client commands, node reports and expired timers.

Inputs mark the objects to reconcile; the facts come from the cluster state. A command with an outdated version, a missing
object or a conflict gets a `Rejected` reply and changes nothing. Inputs are not stored, only the resulting transaction is.
"""

from __future__ import annotations

from typing import Annotated, ClassVar, Literal

from stackd.base.ids import ManifestDigest, NodeId, RevisionId, ServiceId, SpecDigest, TaskId
from stackd.base.levels import since
from stackd.base.records import Pairs, Record
from stackd.base.time import Duration, Instant
from stackd.engine.admit.canary_inputs import JudgeCanary
from stackd.engine.admit.data_inputs import (
    DataReport,
    ReportClusterRestore,
    ReportCopies,
    ReportDuplicates,
    ReportFork,
    ReportMissingVolume,
    ReportSurvey,
    ReportUpkeep,
)
from stackd.engine.admit.declaration_inputs import AddRecoveryKey, BindNode, ClusterChanges, ReportAgreement, UndoDrift
from stackd.engine.admit.expiry_inputs import ReportExtendedRoots, ReportUserCertificate
from stackd.engine.admit.hold_inputs import HoldCopy
from stackd.engine.admit.key_inputs import ChangeEnvironmentKey
from stackd.engine.admit.promotion_inputs import ReportCandidate, ReportDefinitions, ReportStackProblem
from stackd.engine.admit.restore_inputs import ReportCheckpoint, ReportDataRollback, ReportRehearsal, RestoreInput
from stackd.engine.admit.retry_inputs import RetryServices
from stackd.engine.admit.run_inputs import ReleaseOneOff, ScheduledTime, StartOneOff, StartRun, StopRun
from stackd.engine.admit.sign_in_inputs import SignInInput
from stackd.engine.admit.stop_inputs import SetStopped
from stackd.engine.state.environments import DeployEnvironment
from stackd.engine.state.manifest import FileManifest, StackManifest
from stackd.engine.state.model import Blob, Certificate, CertificateAuthority, CertificateOrder, Node, Source, SpecRow
from stackd.engine.state.status import TaskStatus, VolumeBackup
from stackd.engine.state.tag_lookups import ReportTagLookups
from stackd.engine.state.time_jumps import TimeJump
from stackd.engine.state.user_limits import OidcBinding, StackLimit
from stackd.engine.state.values import (
    Acme,
    Availability,
    BackupTarget,
    FileKey,
    ManagerStatus,
    NodeCertificate,
    NodeCondition,
    NodeDescription,
    NodeState,
    NotificationSettings,
    Principal,
    PushedImage,
    Role,
    RootRotation,
    SealedLogin,
    SentNotification,
    SkippedCommit,
    SkippedFile,
    StackKeys,
    UserRole,
    VolumeLocation,
    Wait,
)
from stackd.spec.key_positions import KeyPosition
from stackd.spec.stack import ROUTES_LEVEL, BackupSettings, ExternalKind, NetworkSpec, ServiceSettings


class StageContent(Record):
    """Command to upload task specs and config or secret data, by digest, before the deployment that needs them. Known ones are
    skipped. `stacks` are definitions for the history, if the deployment's own log entry has no room for them.
    """

    specs: tuple[SpecRow, ...] = ()
    blobs: tuple[Blob, ...] = ()
    stacks: tuple[StackManifest, ...] = ()


class DeployRevision(Record):
    """Command to deploy one version of a set of stacks (a revision), such as a git commit, atomically.

    - `prune`: stacks to remove because the git repository or directory no longer has them.
    - `adopt`: allow taking over stacks that were deployed from another source or manually.
    - `principal`, `role`: the caller, and the role in the caller's certificate.
    - `base_version`: identifies the cluster state that `stackd plan` saw, or 0 for any state.
    - `places`: the known file and line of each stack file key.
    - `back_from`: for a revert to an earlier revision, the commit being reverted. Syncing then pauses until there is a
      different commit.
    - `left`: stacks that changed in the source but are not deployed yet.
    - `reverts`: on failure, revert to the last converged revision. The source's settings can also enable this.
    - `alone`: each stack is new and has one standalone service with the stack's name.
    - `homes`: the nodes that already have the services' volume data.
    - `ignored_keys`: the Compose keys that stay ignored. A stack without an entry keeps its list.
    - `environment`: None leaves the stacks in their environments, and previews as they are.
    - `data_rollback`: the ID of the rollback with data that this deployment is a part of.
    - `fetch_ns`: the time that fetching and reading its commit took.
    - `held`: stacks that stay as they are, because the source still has the definition that was rolled back.
    - `is_partial`: a rollback or retry of single stacks, which doesn't pause their source.
    - `all_stacks`: set by admission if it leaves unchanged stacks out of `stacks`. It has all names in their order, with the
      manifest digests of those left out and "" for the others.
    """

    label: str
    source: str
    stacks: tuple[StackManifest, ...]
    principal: Principal
    prune: tuple[str, ...] = ()
    adopt: bool = False
    author: str = ""
    subject: str = ""
    base_version: int = 0
    role: UserRole = UserRole.ADMIN
    places: tuple[KeyPosition, ...] = ()
    back_from: Annotated[str, since(2)] = ""
    left: Annotated[tuple[str, ...], since(4)] = ()
    reverts: Annotated[bool, since(4)] = False
    alone: Annotated[bool, since(4)] = False
    homes: Annotated[tuple[VolumeLocation, ...], since(5)] = ()
    ignored_keys: Annotated[tuple[StackKeys, ...], since(6)] = ()
    environment: Annotated[DeployEnvironment | None, since(6)] = None
    all_stacks: dict[str, ManifestDigest] | None = None
    cluster: Annotated[ClusterChanges | None, since(7)] = None
    data_rollback: Annotated[str, since(7)] = ""
    fetch_ns: Duration = Duration(0)
    content: str = ""
    """The digest of what the commit says, if its source needs approvals."""
    keeps_drift: bool = False
    """Manual changes stay in the stacks whose definitions don't change."""
    drifted: tuple[str, ...] = ()
    """The stacks that admission has left out for that reason."""
    repairs: RevisionId = RevisionId("")
    """If set, only manual changes to these stacks of that revision are undone."""
    promotes_stacks: Annotated[bool, since(8)] = False
    promoted: tuple[str, ...] | None = None
    """If its source takes stacks one by one, those that it takes now, without their suffix."""
    hotfix_by: Annotated[str, since(8)] = ""
    """For a hotfix, the user who deploys it."""
    takes_volumes: bool = False
    """An admin adopts the stacks, so each gets the unused volumes with its name that another source has left."""
    held: Annotated[tuple[str, ...], since(8)] = ()
    is_partial: Annotated[bool, since(8)] = False

    def leaves(self, stack: str) -> bool:
        """Return True if a stack keeps its release, and at most has manual changes undone."""
        return stack in self.left or stack in self.held

    @property
    def stack_names(self) -> tuple[str, ...]:
        """Return the names of all stacks of the revision, including those that admission has left out of `stacks`."""
        return tuple(self.all_stacks or (stack.name for stack in self.stacks))


class ScaleService(Record):
    name: str
    replicas: int
    principal: Principal
    version: int | None = None
    override: bool = False


class ForceUpdate(Record):
    """Command to replace all tasks of a service even though its spec is unchanged."""

    name: str
    principal: Principal
    version: int | None = None


class SetSpec(Record):
    """Command to change one service without a stack file, for example its image. `spec` is the digest of a task spec uploaded
    beforehand; `role` is the caller's role.
    """

    name: str
    spec: SpecDigest
    settings: ServiceSettings
    principal: Principal
    version: int | None = None
    override: bool = False
    role: UserRole = UserRole.ADMIN


class CreateService(Record):
    """Command to create one service.

    `name` is the full name, and `stack` is "" for a service without a stack. `spec` is the digest of a task spec uploaded
    beforehand; `role` is the caller's role.
    """

    name: str
    stack: str
    spec: SpecDigest
    settings: ServiceSettings
    principal: Principal
    role: UserRole = UserRole.ADMIN
    override: bool = False


class RecordTaskAction(Record):
    """Command to record an audit event for an `exec` or another request to a task. It carries a description of the action."""

    task: TaskId
    deed: str
    principal: Principal


class RecordAction(Record):
    """Command to record an audit event for a user action that does not otherwise change the cluster state."""

    kind: str
    subject: str
    message: str
    principal: Principal


class RollbackService(Record):
    """Command to restore a service's previous version. With `interrupts`, it stops a running job, as in Swarm."""

    name: str
    principal: Principal
    version: int | None = None
    override: bool = False
    interrupts: bool = False


class RecordSpelling(Record):
    """Command to store the original form in which a Docker client wrote a service's `spec` and `settings`. `version` is the
    service version that the client read.
    """

    needs_level: ClassVar[int] = 6

    name: str
    spec: SpecDigest
    settings: ServiceSettings
    spelling: bytes
    version: int = 0


class PauseService(Record):
    """Command to pause or `resume` the rollout of a service."""

    name: str
    principal: Principal
    resume: bool = False


class RemoveService(Record):
    """Command to remove a service. With `keeps_objects`, removing the last one keeps the stack's networks, configs and
    secrets.
    """

    name: str
    principal: Principal
    override: bool = False
    keeps_objects: bool = False


class RemoveStack(Record):
    name: str
    principal: Principal
    override: bool = False


class IngressChanges(Record):
    """Changes to the settings of the ingress proxies. `trust` and `distrust` add and remove trusted proxy networks."""

    trust: tuple[str, ...] = ()
    distrust: tuple[str, ...] = ()
    access_log: bool | None = None
    header_limit: int | None = None
    middlewares: Pairs | None = None
    default_rule: Annotated[str | None, since(7)] = None


class UpdateCluster(Record):
    """Command to change cluster settings. A field that is None is left unchanged.

    `address_pools` and `subnet_bits` apply to subnets allocated from now on. `disallow` is removed from the allowlist of host
    paths and privileges that stacks may use, then `allow` is added. `no_backup` turns off backups of the cluster state.
    """

    principal: Principal
    history_limit: int | None = None
    rebalance_tasks: int | None = None
    certificate_life_ns: Duration | None = None
    sealed_unlock_key: bytes | None = None
    address_pools: tuple[str, ...] | None = None
    subnet_bits: int | None = None
    allow: Annotated[tuple[str, ...], since(2)] = ()
    disallow: Annotated[tuple[str, ...], since(2)] = ()
    acme: Annotated[Acme | None, since(ROUTES_LEVEL)] = None
    backup: Annotated[BackupSettings | None, since(5)] = None
    no_backup: Annotated[bool, since(5)] = False
    docker_settings: Annotated[str | None, since(5)] = None
    audit_days: Annotated[int | None, since(6)] = None
    notify: Annotated[tuple[str, ...] | None, since(6)] = None
    pushed_image_retention_ns: Annotated[Duration | None, since(6)] = None
    ingress: Annotated[IngressChanges | None, since(6)] = None
    data_path_port: Annotated[int | None, since(6)] = None
    log_retention_ns: Annotated[Duration | None, since(6)] = None
    log_max_bytes: Annotated[int | None, since(6)] = None
    docker_ingress: Annotated[NetworkSpec | None, since(6)] = None
    name: Annotated[str | None, since(7)] = None
    dashboard: Annotated[str | None, since(7)] = None


class CreateNetwork(Record):
    """Command to create a network manually, optionally in a `stack`."""

    spec: NetworkSpec
    principal: Principal
    stack: str = ""
    role: UserRole = UserRole.ADMIN


class AttachContainer(Record):
    """Command to give a standalone container an address on a network. `container` is its Docker container ID."""

    needs_level: ClassVar[int] = 5

    network: str
    container: TaskId
    name: str
    node_id: NodeId
    principal: Principal
    aliases: Annotated[tuple[str, ...], since(6)] = ()
    addresses: Annotated[tuple[str, ...], since(6)] = ()


class DetachContainer(Record):
    """Command to detach a standalone container from a network, or from all networks if `network` is "".

    `container` is a name, an ID or an ID prefix. If several containers have the name, the one on `node_id` is chosen.
    """

    network: str
    container: str
    node_id: NodeId
    principal: Principal


class RenewNetworkKeys(Record):
    """Command to rotate the WireGuard keys of the nodes on encrypted networks."""

    needs_level: ClassVar[int] = 5

    principal: Principal


class CreateFile(Record):
    """Command to create a config or secret manually, optionally in a `stack`. Its data must have been uploaded beforehand."""

    kind: ExternalKind
    file: FileManifest
    principal: Principal
    stack: str = ""
    role: UserRole = UserRole.ADMIN


class UpdateFile(Record):
    """Command to replace the data of a manually created config or secret and update the services that use it.

    The new data must have been uploaded beforehand. Only the name and digest of `file` are used.
    """

    kind: ExternalKind
    file: FileManifest
    principal: Principal
    role: UserRole = UserRole.ADMIN


class RelabelFile(Record):
    """Command to replace the labels of a config or secret. `version` is the version that the client last read."""

    kind: ExternalKind
    name: str
    labels: Pairs
    version: int
    principal: Principal
    override: bool = False


class RemoveObject(Record):
    """Command to remove an unused network, config or secret."""

    kind: ExternalKind
    name: str
    principal: Principal
    override: bool = False


class PutSource(Record):
    """Command to add or update a GitOps source. A suspended source stays suspended.

    With `new`, the command is rejected if the name exists. Without `with_credentials`, the stored credentials are kept as long
    as the repository location is the same.
    """

    source: Source
    principal: Principal
    new: bool = False
    with_credentials: bool = False


class RemoveSource(Record):
    """Command to remove a GitOps source (a git repository or directory). Its stacks keep running, but are no longer synced."""

    name: str
    principal: Principal


class ApproveSource(Record):
    """Command to approve a commit of a git source. With `at_once`, it is deployed even outside the deployment windows."""

    name: str
    commit: str
    principal: Principal
    at_once: Annotated[bool, since(4)] = False
    stacks: Annotated[tuple[str, ...], since(8)] = ()


class SuspendSource(Record):
    """Command to suspend syncing of a GitOps source for `span_ns` (0: until resumed), or to `resume` it."""

    name: str
    principal: Principal
    resume: bool = False
    reason: str = ""
    span_ns: Duration = Duration(0)


class ReportSource(Record):
    """Report of the result of polling a GitOps source. A report with an error changes nothing but the source's status.

    `waits` lists the deployments that wait for an approval or a deployment window; the engine fills in their start times.
    `outlets` holds the notification settings, or None to keep them. `passed` lists the commits that were not deployed.
    """

    name: str
    seen: str
    revision: RevisionId = RevisionId("")
    error: str = ""
    error_code: str = ""
    held_prune: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    waits: tuple[Wait, ...] = ()
    outlets: NotificationSettings | None = None
    passed: tuple[SkippedCommit, ...] = ()
    skipped: tuple[SkippedFile, ...] = ()


class ReportNotifications(Record):
    """Report of the notifications and commit statuses sent for a GitOps source, or to the cluster-wide targets if `name` is "".
    `untold` is the delivery error, or "".
    """

    name: str
    told: tuple[SentNotification, ...]
    untold: str = ""


class RegisterNode(Record):
    """Report that an agent opened a session or updated its node description. An unknown node is created if `node` is set.

    `trouble` is the condition that prevents the node from running tasks, or None. `remark` is a warning about a working node.
    `running` has the tasks that run on the node when it opens a session.
    """

    id: NodeId
    description: NodeDescription
    address: str = ""
    node: Node | None = None
    certificate: NodeCertificate | None = None
    version: str = ""
    trouble: NodeCondition | None = None
    remark: str = ""
    running: tuple[TaskId, ...] = ()


class ReportNode(Record):
    """Report from the dispatcher that the state of a node's session changed."""

    id: NodeId
    state: NodeState
    message: str = ""
    host_answers: bool = False


class ReportClock(Record):
    """Report of the time on the leader's clock and, if the cluster time has just jumped to it, of that jump."""

    wall_time: Instant
    jump: TimeJump | None = None


class RemoveNode(Record):
    """Command to remove a node from the cluster permanently.

    A node that is not known to be down requires `force`. Its tasks are then orphaned and keep running until stopped manually.
    """

    id: NodeId
    principal: Principal
    force: bool = False


class AdmitNode(Record):
    """Command to add a node that presented a join token. A known node is left unchanged, as it is retrying a lost response."""

    node: Node
    hostname: str = ""
    entry: Annotated[str, since(7)] = ""
    """The entry of the cluster file that the token was issued for, if any."""


class UpdateNode(Record):
    """Command to change a node's availability, role or labels. None leaves a setting unchanged; `labels` are added or
    replaced.
    """

    id: NodeId
    principal: Principal
    availability: Availability | None = None
    role: Role | None = None
    labels: Pairs = ()
    labels_removed: tuple[str, ...] = ()
    forces_drain: bool = False


class LeaveCluster(Record):
    """Command by which a node leaves the cluster. Its tasks are rescheduled, and it is deleted once it is not a manager."""

    id: NodeId
    principal: Principal


class ReportManagers(Record):
    """Report of the Raft members as seen by the leader. Nodes that are not listed are not managers."""

    managers: tuple[tuple[NodeId, ManagerStatus], ...]


class CreateAuthority(Record):
    """Command to create the cluster's certificate authority if it has none."""

    authority: CertificateAuthority
    principal: Principal


class RotateToken(Record):
    """Command to rotate the join token of a role.

    `sealed_secrets` holds the token secrets of both roles. `version` is the CA version that the caller read, as in the root
    rotation commands.
    """

    role: Role
    sealed_secrets: bytes
    version: int
    principal: Principal


class RotateRoot(Record):
    """Command to start a root CA rotation, or to change the target of a rotation in progress."""

    rotation: RootRotation
    version: int
    principal: Principal


class FinishRootRotation(Record):
    """Command to finish a root CA rotation and trust only the new root. It is rejected while any node still has a certificate
    from an older root.
    """

    sealed_secrets: bytes
    version: int


class AddFileKey(Record):
    """Command to add an `age` key, which decrypts secret files stored in git and is used to encrypt new ones. With
    `only_first`, do nothing if the cluster already has a key.
    """

    key: FileKey
    principal: Principal
    only_first: bool = False


class SetLogin(Record):
    """Command to set the credentials for an image registry, or to remove them if `login` is None."""

    registry: str
    login: SealedLogin | None
    principal: Principal


class SetImages(Record):
    """Command to add or replace pushed `images` in the cluster and delete those named in `removed`.

    `archive_names` are the names inside the pushed archive, which Docker also sets when it loads the archive.
    """

    principal: Principal
    images: tuple[PushedImage, ...] = ()
    removed: tuple[str, ...] = ()
    role: UserRole = UserRole.ADMIN
    archive_names: tuple[str, ...] = ()


class PutUser(Record):
    """Command to add a remote user or change a user's role, permitted stacks and OIDC login."""

    name: str
    role: UserRole
    principal: Principal
    limit: Annotated[StackLimit | None, since(6)] = None
    oidc: Annotated[OidcBinding | None, since(6)] = None


class RemoveUser(Record):
    name: str
    principal: Principal


class ReportTasks(Record):
    """Report of task statuses from one node. Statuses of tasks that are not assigned to that node are ignored."""

    node_id: NodeId
    statuses: tuple[TaskStatus, ...]


class Wake(Record):
    """Request to reconcile services again: completely if `whole`, otherwise only the slots that wait for a deadline.

    The services in `unfilled` only need the rest of their tasks created or scheduled, which the previous step left undone.
    """

    services: tuple[ServiceId, ...]
    whole: bool = True
    unfilled: tuple[ServiceId, ...] = ()


class ReleaseVolume(Record):
    """Command to stop pinning replicas to the node that stores a volume. They then start elsewhere without the data, or with
    the copy on the node `to`. With `node`, only the replicas that use that node's copy are affected.
    """

    name: str
    principal: Principal
    to: NodeId = NodeId("")
    node: NodeId = NodeId("")


class RemoveVolume(Record):
    """Command to delete the copy of a volume on one node."""

    name: str
    node: NodeId
    principal: Principal


class ReportVolumes(Record):
    """Report that a node has deleted the volumes that it was asked to delete."""

    node_id: NodeId
    removed: tuple[str, ...]


class SetBackupTarget(Record):
    """Command to add or replace the backup target called `name`, or to remove it if `target` is None."""

    name: str
    target: BackupTarget | None
    principal: Principal


class ReportBackup(Record):
    """Report of a backup of a volume, or of the cluster state if `name` is "".

    After a failure, `backup` has no snapshot. The engine sets its timestamps to the time at which it processes the report.
    """

    name: str
    node: NodeId
    backup: VolumeBackup
    principal: Principal


class RecordRestore(Record):
    """Report that a node restored `backup` into the volume `name`. `kept` is the volume with the previous data, or "".

    `created` names the volumes that the restore creates, some only temporarily. They are recorded when it has started.
    `is_move` means that the data is the volume's latest, so the snapshot needs no protection and backups go on.
    `lineage` and `generation` are those of the snapshot, if it has any. `is_borrowed` means that another cluster made it.
    """

    name: str
    node: NodeId
    backup: VolumeBackup
    principal: Principal
    kept: str = ""
    created: tuple[str, ...] = ()
    stage: Literal["started", "failed", "done"] = "done"
    is_move: bool = False
    lineage: str = ""
    generation: int = 0
    is_borrowed: bool = False


class ResumeBackups(Record):
    """Command to resume the scheduled backups of a volume, which a restore or release has paused."""

    name: str
    principal: Principal


class RestartVolumeUsers(Record):
    """Command to replace the tasks that use a volume on a node. The node starts the replacements once it has finished working
    on the volume, for example restoring it.
    """

    name: str
    node: NodeId
    reason: str
    principal: Principal


class PutCertificates(Record):
    """Command to store issued TLS `certificates` and pending ACME `orders`, and to delete the `removed` and `finished` ones.
    `expiries` replaces the recorded expiry times of the certificates in secrets.
    """

    certificates: tuple[Certificate, ...] = ()
    removed: tuple[str, ...] = ()
    orders: tuple[CertificateOrder, ...] = ()
    finished: tuple[str, ...] = ()
    expiries: Annotated[tuple[tuple[str, Instant], ...] | None, since(6)] = None


class MoveVolumes(Record):
    """Report that volumes were copied from `node` to the node `to`. The replicas that use them run there from now on."""

    names: tuple[str, ...]
    node: NodeId
    to: NodeId
    principal: Principal


class FullPass(Record):
    """Request to reconcile all services. It is the first request that a newly elected leader gives the engine."""

    cluster_id: str = ""


class RaiseLevel(Record):
    """Report that all managers support the given feature level, so the cluster may use the features of that level."""

    level: int


Input = (
    StageContent
    | DeployRevision
    | ScaleService
    | ForceUpdate
    | SetSpec
    | CreateService
    | RecordTaskAction
    | RecordAction
    | RollbackService
    | PauseService
    | SetStopped
    | RetryServices
    | JudgeCanary
    | ReportCandidate
    | ReportDefinitions
    | ReportStackProblem
    | ScheduledTime
    | StartRun
    | StopRun
    | StartOneOff
    | ReleaseOneOff
    | RemoveService
    | RemoveStack
    | UpdateCluster
    | CreateNetwork
    | AttachContainer
    | DetachContainer
    | RenewNetworkKeys
    | CreateFile
    | UpdateFile
    | RelabelFile
    | RemoveObject
    | PutSource
    | RemoveSource
    | SuspendSource
    | ApproveSource
    | ReportSource
    | ReportNotifications
    | ReportTagLookups
    | RegisterNode
    | ReportNode
    | ReportClock
    | RemoveNode
    | AdmitNode
    | UpdateNode
    | LeaveCluster
    | ReportManagers
    | CreateAuthority
    | RotateToken
    | RotateRoot
    | FinishRootRotation
    | ReportExtendedRoots
    | ReportUserCertificate
    | AddFileKey
    | AddRecoveryKey
    | BindNode
    | UndoDrift
    | ReportAgreement
    | ChangeEnvironmentKey
    | SetLogin
    | SetImages
    | RecordSpelling
    | PutUser
    | RemoveUser
    | SignInInput
    | ReportTasks
    | Wake
    | FullPass
    | RaiseLevel
    | ReleaseVolume
    | RemoveVolume
    | ReportVolumes
    | DataReport
    | RestoreInput
    | SetBackupTarget
    | ReportBackup
    | RecordRestore
    | ResumeBackups
    | RestartVolumeUsers
    | HoldCopy
    | PutCertificates
    | MoveVolumes
)


OBSERVATIONS = (
    ReleaseOneOff,
    ScheduledTime,
    ReportTasks,
    ReportNode,
    ReportClock,
    ReportExtendedRoots,
    ReportUserCertificate,
    RegisterNode,
    ReportManagers,
    ReportSource,
    ReportNotifications,
    ReportTagLookups,
    ReportAgreement,
    Wake,
    FullPass,
    RaiseLevel,
    ReportVolumes,
    ReportCopies,
    ReportSurvey,
    ReportFork,
    ReportUpkeep,
    ReportDuplicates,
    ReportClusterRestore,
    ReportMissingVolume,
    ReportBackup,
    ReportCheckpoint,
    ReportDataRollback,
    ReportRehearsal,
    JudgeCanary,
    ReportCandidate,
    ReportDefinitions,
    ReportStackProblem,
)
"""Input types that report observed state, as opposed to commands that request a change."""


class Applied(Record):
    """Reply to a successful command. `changed` is False for a no-op, which writes nothing. After a deployment, `revision` is
    its ID in the history.
    """

    changed: bool
    version: int = 0
    revision: RevisionId = RevisionId("")


class Violation(Record):
    """A policy violation in the file of `stack`. `key` is the path of the offending key, such as `services.web.privileged`."""

    code: str
    message: str
    hint: str
    stack: str
    key: str


class Rejected(Record):
    """Reply to a rejected command, with an error code, a message and a hint. Nothing was changed.

    If stack files caused the rejection, `violations` lists all problems found in them.
    """

    code: str
    message: str
    hint: str = ""
    violations: tuple[Violation, ...] = ()
    fault: str = ""
    """The unexpected exception that caused the rejection, if any."""


Reply = Applied | Rejected
