"""What the writer loop hands to `step`: client commands, reports of nodes, and due timers.

Inputs say where to look; the view says what is true. Client commands that see a stale version, a missing object or a
conflict are answered with a `Rejected` and change nothing. Inputs are not stored; only the transaction they lead to is.
"""

from __future__ import annotations

from typing import Annotated, ClassVar

from stackd.base.ids import NodeId, RevisionId, ServiceId, SpecDigest, TaskId
from stackd.base.levels import since
from stackd.base.records import Pairs, Record
from stackd.base.time import Duration
from stackd.engine.state.manifest import FileManifest, StackManifest
from stackd.engine.state.model import Authority, Blob, Certificate, NameOrder, Node, Source, SpecRow
from stackd.engine.state.status import TaskStatus, VolumeBackup
from stackd.engine.state.values import (
    Acme,
    Availability,
    BackupTarget,
    FileKey,
    ManagerStatus,
    NodeCertificate,
    NodeDescription,
    NodeState,
    NodeTrouble,
    Outlets,
    PassedCommit,
    Principal,
    PushedImage,
    Role,
    RootRotation,
    SealedLogin,
    Told,
    UserRole,
    VolumeHome,
    Wait,
)
from stackd.spec.places import Place
from stackd.spec.stack import ROUTES_LEVEL, BackupSettings, ExternalKind, NetworkSpec, ServiceSettings


class StageContent(Record):
    """Store content-addressed specs and blobs ahead of the manifest that needs them. Already known ones cost nothing."""

    specs: tuple[SpecRow, ...] = ()
    blobs: tuple[Blob, ...] = ()


class DeployRevision(Record):
    """Flip to a whole revision, over all its stacks, or change nothing.

    `prune` names stacks to remove because the source no longer has them. `adopt` allows taking over stacks of another owner.
    `principal` is who asked, and `role` how far the certificate of a person reaches. `base_version` is that of the state it was
    planned on (`written`), 0 any. `places` are where things are written, as far as that is known. `back_from`: these are kept
    manifests of an earlier revision, and the source stays at them until it has another commit than this. `left` are stacks that
    the source has changed, and that stay as they were for now. `reverts`: if it ends badly, it gives way to what had converged
    before; its source may say so as well. `alone`: these are new stacks of one service each, which is called as its stack.
    `homes`: where their data is already."""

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
    places: tuple[Place, ...] = ()
    back_from: Annotated[str, since(2)] = ""
    left: Annotated[tuple[str, ...], since(4)] = ()
    reverts: Annotated[bool, since(4)] = False
    alone: Annotated[bool, since(4)] = False
    homes: Annotated[tuple[VolumeHome, ...], since(5)] = ()


class ScaleService(Record):
    name: str
    replicas: int
    principal: Principal
    version: int | None = None
    override: bool = False


class ForceUpdate(Record):
    """Replace all tasks of a service with the same spec."""

    name: str
    principal: Principal
    version: int | None = None


class SetSpec(Record):
    """Imperative change of one service (for example its image); `spec` was staged before. `role` is as in `DeployRevision`."""

    name: str
    spec: SpecDigest
    settings: ServiceSettings
    principal: Principal
    version: int | None = None
    override: bool = False
    role: UserRole = UserRole.ADMIN


class CreateService(Record):
    """Make one service. `name` is its whole name, and `stack` "" for one that belongs to none; `spec` was staged before. `role`
    is as in `DeployRevision`."""

    name: str
    stack: str
    spec: SpecDigest
    settings: ServiceSettings
    principal: Principal
    role: UserRole = UserRole.ADMIN
    override: bool = False


class NoteCommand(Record):
    """Somebody runs a program beside a task, or asks something of it: `deed` says what. Changes nothing; it is on record."""

    task: TaskId
    deed: str
    principal: Principal


class RollbackService(Record):
    name: str
    principal: Principal
    version: int | None = None
    override: bool = False


class PauseService(Record):
    """Stop the rollout of a service, or `resume` it."""

    name: str
    principal: Principal
    resume: bool = False


class RemoveService(Record):
    """`keeps_objects`: the networks, configs and secrets of its stack stay, also if it was the last service."""

    name: str
    principal: Principal
    override: bool = False
    keeps_objects: bool = False


class RemoveStack(Record):
    name: str
    principal: Principal
    override: bool = False


class UpdateCluster(Record):
    """Change settings of the cluster; None leaves one as it is. `address_pools` and `subnet_bits` count for networks that get
    their subnets from now on. `allow` is added to what stack files may ask of hosts, after `disallow` was taken away.
    `no_backup`: the state is backed up no longer."""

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


class CreateNetwork(Record):
    """Make a network by hand, for a `stack` or for none."""

    spec: NetworkSpec
    principal: Principal
    stack: str = ""


class AttachContainer(Record):
    """Give a container that is no task an address on a network. `container` is the id that its engine gave it."""

    needs_level: ClassVar[int] = 5

    network: str
    container: TaskId
    name: str
    node_id: NodeId
    principal: Principal


class DetachContainer(Record):
    """Take a container off a network, or off all (""). `container` is its name or its id, or how that begins; if several have
    the name, the one of the node `node_id` is meant."""

    network: str
    container: str
    node_id: NodeId
    principal: Principal


class RenewNetworkKeys(Record):
    """Have the nodes of encrypted networks change their keys."""

    needs_level: ClassVar[int] = 5

    principal: Principal


class CreateFile(Record):
    """Make a config or secret by hand, for a `stack` or for none; its content was staged before."""

    kind: ExternalKind
    file: FileManifest
    principal: Principal
    stack: str = ""


class UpdateFile(Record):
    """Give a config or secret that was made by hand another content, which was staged before; the services that use it are
    updated. Only the name and digest of `file` count."""

    kind: ExternalKind
    file: FileManifest
    principal: Principal


class RelabelFile(Record):
    """Give a config or secret other labels. `version` is what the client has seen."""

    kind: ExternalKind
    name: str
    labels: Pairs
    version: int
    principal: Principal
    override: bool = False


class RemoveObject(Record):
    """Remove a network, config or secret that nothing uses."""

    kind: ExternalKind
    name: str
    principal: Principal
    override: bool = False


class PutSource(Record):
    """Follow this source. One that was there stays suspended if it was. `new`: refuse if there is one of the name. Unless
    `with_credentials`, those of before stay as long as it leads to the same repository."""

    source: Source
    principal: Principal
    new: bool = False
    with_credentials: bool = False


class RemoveSource(Record):
    """Follow a source no longer. Its stacks run on and belong to nobody."""

    name: str
    principal: Principal


class ApproveSource(Record):
    """Let this commit of a source go ahead, `at_once`: also outside of its windows."""

    name: str
    commit: str
    principal: Principal
    at_once: Annotated[bool, since(4)] = False


class SuspendSource(Record):
    """Stop to follow a source for this time (0: until somebody resumes it), or resume it."""

    name: str
    principal: Principal
    resume: bool = False
    reason: str = ""
    span_ns: Duration = Duration(0)


class ReportSource(Record):
    """The result of looking at a source; with an error, nothing else of the state changes. Since when something `waits`, the
    state knows. `outlets` None: where news go stays as it is. `passed` are commits of which nothing was deployed."""

    name: str
    seen: str
    revision: RevisionId = RevisionId("")
    error: str = ""
    error_code: str = ""
    held_prune: tuple[str, ...] = ()
    warnings: tuple[str, ...] = ()
    waits: tuple[Wait, ...] = ()
    outlets: Outlets | None = None
    passed: tuple[PassedCommit, ...] = ()


class ReportNews(Record):
    """People and the forge were told what has become of a source; `untold` is why somebody was not, "" if all were."""

    name: str
    told: tuple[Told, ...]
    untold: str = ""


class RegisterNode(Record):
    """An agent has opened a session, or has more to say. Creates the node if it is new and `node` is given. `trouble` keeps it
    from its work, None if nothing does; `remark` is what people should know of it though it works."""

    id: NodeId
    description: NodeDescription
    address: str = ""
    node: Node | None = None
    certificate: NodeCertificate | None = None
    version: str = ""
    trouble: NodeTrouble | None = None
    remark: str = ""


class ReportNode(Record):
    """The dispatcher's verdict on a node's session."""

    id: NodeId
    state: NodeState
    message: str = ""


class RemoveNode(Record):
    """Take a node out of the cluster for good. One that is ready, or at least not known to be down, only with `force`: what
    runs there is given up, and goes on until somebody stops it."""

    id: NodeId
    principal: Principal
    force: bool = False


class AdmitNode(Record):
    """A node has shown a join token. One that is known already stays as it is: it hadn't heard the answer."""

    node: Node
    hostname: str = ""


class UpdateNode(Record):
    """Change what people say of a node; None leaves a setting as it is. `labels` are added or replaced."""

    id: NodeId
    principal: Principal
    availability: Availability | None = None
    role: Role | None = None
    labels: Pairs = ()
    labels_removed: tuple[str, ...] = ()


class LeaveCluster(Record):
    """A node goes for good: its tasks move, and it is forgotten as soon as it is no manager any more."""

    id: NodeId
    principal: Principal


class ReportManagers(Record):
    """The members of consensus as the leader sees them; nodes that aren't named are none."""

    managers: tuple[tuple[NodeId, ManagerStatus], ...]


class FoundAuthority(Record):
    """Give the cluster its certificate authority, if it has none."""

    authority: Authority
    principal: Principal


class RotateToken(Record):
    """Replace the secret of a role's join token: `sealed_secrets` holds those of both roles. `version` is that of the authority
    that was seen (so also below)."""

    role: Role
    sealed_secrets: bytes
    version: int
    principal: Principal


class RotateRoot(Record):
    """Begin to replace the root, or replace it by another one than was begun with."""

    rotation: RootRotation
    version: int
    principal: Principal


class FinishRootRotation(Record):
    """Trust only the new root from now on. Refused as long as a node uses a certificate of another one."""

    sealed_secrets: bytes
    version: int


class AddFileKey(Record):
    """Open files that are encrypted for this key as well, and encrypt new ones for it. `only_first`: unless there is a key."""

    key: FileKey
    principal: Principal
    only_first: bool = False


class SetLogin(Record):
    """Open a registry with this from now on, or with nothing any more (None)."""

    registry: str
    login: SealedLogin | None
    principal: Principal


class SetImages(Record):
    """Have these images in the cluster, in place of others of the same name, or (`removed`) have them no longer."""

    principal: Principal
    images: tuple[PushedImage, ...] = ()
    removed: tuple[str, ...] = ()


class PutUser(Record):
    """Let a person call from afar, or give one another role."""

    name: str
    role: UserRole
    principal: Principal


class RemoveUser(Record):
    name: str
    principal: Principal


class ReportTasks(Record):
    """Statuses from one node. Reports of tasks that are not assigned to that node are ignored."""

    node_id: NodeId
    statuses: tuple[TaskStatus, ...]


class Wake(Record):
    """Look at these services again: at everything, or only at what waits for a deadline (a timer). Those that are `unfilled`
    only lack tasks that there was no room for."""

    services: tuple[ServiceId, ...]
    whole: bool = True
    unfilled: tuple[ServiceId, ...] = ()


class ReleaseVolume(Record):
    """The slots that have their data in the copies of a volume may start without it, or with what lies on the node `to`."""

    name: str
    principal: Principal
    to: NodeId = NodeId("")


class RemoveVolume(Record):
    """Delete the copy of a volume on a node."""

    name: str
    node: NodeId
    principal: Principal


class ReportVolumes(Record):
    """A node has deleted these volumes, as it was told to."""

    node_id: NodeId
    removed: tuple[str, ...]


class SetBackupTarget(Record):
    """Keep backups in this target from now on, or know the one of this `name` no longer (None)."""

    name: str
    target: BackupTarget | None
    principal: Principal


class ReportBackup(Record):
    """A copy of a volume was backed up, or ("" as `name`) the cluster's own state, or that has failed: then `backup` has no
    snapshot. Its times are those of the decision."""

    name: str
    node: NodeId
    backup: VolumeBackup
    principal: Principal


class NoteRestored(Record):
    """A node has laid out this `backup` in its volume `name`. What was there before is in the volume `kept` ("": nothing
    was)."""

    name: str
    node: NodeId
    backup: VolumeBackup
    principal: Principal
    kept: str = ""


class RestartUsers(Record):
    """Stop the tasks on a node that use a volume. Others take their place there, which the node starts when it is done."""

    name: str
    node: NodeId
    reason: str
    principal: Principal


class PutCertificates(Record):
    """Certificates of host names that were made, and names that need theirs no longer. `orders` are how far those are that are
    asked for, `finished` those that are over."""

    certificates: tuple[Certificate, ...] = ()
    removed: tuple[str, ...] = ()
    orders: tuple[NameOrder, ...] = ()
    finished: tuple[str, ...] = ()


class MoveVolumes(Record):
    """What these volumes have on a `node` is on the node `to` by now. The slots whose data that is run there from now on."""

    names: tuple[str, ...]
    node: NodeId
    to: NodeId
    principal: Principal


class FullPass(Record):
    """Look at everything: the first input of a new leader."""

    cluster_id: str = ""


class RaiseLevel(Record):
    """Every manager can read what comes with this feature level, from now on."""

    level: int


Input = (
    StageContent
    | DeployRevision
    | ScaleService
    | ForceUpdate
    | SetSpec
    | CreateService
    | NoteCommand
    | RollbackService
    | PauseService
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
    | ReportNews
    | RegisterNode
    | ReportNode
    | RemoveNode
    | AdmitNode
    | UpdateNode
    | LeaveCluster
    | ReportManagers
    | FoundAuthority
    | RotateToken
    | RotateRoot
    | FinishRootRotation
    | AddFileKey
    | SetLogin
    | SetImages
    | PutUser
    | RemoveUser
    | ReportTasks
    | Wake
    | FullPass
    | RaiseLevel
    | ReleaseVolume
    | RemoveVolume
    | ReportVolumes
    | SetBackupTarget
    | ReportBackup
    | NoteRestored
    | RestartUsers
    | PutCertificates
    | MoveVolumes
)


OBSERVATIONS = (
    ReportTasks,
    ReportNode,
    RegisterNode,
    ReportManagers,
    ReportSource,
    ReportNews,
    Wake,
    FullPass,
    RaiseLevel,
    ReportVolumes,
    ReportBackup,
)
"""Inputs that say what is so, and not what somebody wants."""


class Applied(Record):
    """A command was carried out. `changed` is False for a no-op, which writes nothing. `revision` is set by deploys."""

    changed: bool
    version: int = 0
    revision: RevisionId = RevisionId("")


class Violation(Record):
    """Something in the file of `stack` that may not be. `key` is the path under which the file says it, such as
    `services.web.privileged`."""

    code: str
    message: str
    hint: str
    stack: str
    key: str


class Rejected(Record):
    """A command was refused and nothing changed: a dotted code, one sentence, and what to do next. Where stack files are the
    reason, `violations` are all that was found in them."""

    code: str
    message: str
    hint: str = ""
    violations: tuple[Violation, ...] = ()


Reply = Applied | Rejected
