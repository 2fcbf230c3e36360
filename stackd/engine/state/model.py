"""The stored records: what the replicated state consists of.

Rules that every record keeps: frozen, array-like, new fields only at the end and with a default. What a person or a
source writes (`Node`, `Service`, `Source`) is here; what nodes or the engine report (`NodeStatus`, `TaskStatus`, `Rollout`,
`SourceStatus`) is in `status`, so the version a client sees never moves because of a report. Kinds, states and records
that lie inside others are in `parts`. Every record has a `key`, unique in its table. Decisions and deadlines are stored as
instants of cluster time; nothing here is a cache.
"""

from __future__ import annotations

from typing import Annotated, ClassVar

import msgspec

from stackd.base.ids import BlobDigest, ManifestDigest, NetworkId, NodeId, RevisionId, ServiceId, SpecDigest, TaskId
from stackd.base.levels import since
from stackd.base.records import Pairs, Record
from stackd.base.time import DAY, SECOND, Duration, Instant
from stackd.engine.state.manifest import Manifest
from stackd.engine.state.policy import EVERYTHING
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
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import (
    BACKUPS_LEVEL,
    SYSTEM,
    Acme,
    Approval,
    Attachment,
    Availability,
    BackupTarget,
    Change,
    Evidence,
    FileKey,
    Hold,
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
    SourceKind,
    StartGate,
    Suspension,
    UserRole,
)
from stackd.spec.stack import ROUTES_LEVEL, BackupSettings, GenericResource, NetworkSpec, ServiceSettings, TaskSpec, UpdateOrder

TURNS_LEVEL = 4
"""From this feature level on the next version of a service can wait. Before that every change is made at once."""


class Cluster(Record, tag="cluster"):
    """The cluster's own settings; the table holds one, under the key "default".

    Networks that don't say which addresses they want get subnets of /`subnet_bits` out of `address_pools`.
    `rebalance_tasks` tasks at a time are moved to a node that has joined or come back; 0 leaves everything where it is.
    `lease_ns` after it last heard from a manager a node has begun to stop the tasks that are to be fenced.
    `sealed_unlock_key` is what managers need to start, sealed with the cluster's key; b"" if they start without.
    `allowed` is what the stack files of deployers and of git sources may ask of hosts (`engine.policy`).
    `file_keys` open encrypted files of sources; new ones are encrypted for the last. `logins` open registries of images,
    one each; `images` need none. `backup_targets` are where volumes are backed up, `acme` is who signs for public names.
    `key_round` counts how often nodes were asked for new keys for encrypted networks. `backup` says when this state itself is
    backed up, and `last_backup` what came of it. `docker_settings` is JSON that only Docker's clients know."""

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


ENTRY_LABEL = "stackd.entry"
"""The label that makes a node an entry node. Its value is `on`, or the ports for http and https: `8080:8443`."""


class Node(Record, tag="node"):
    """What people say of a node. `leaving`: it has asked to go, and is forgotten once it is no manager any more."""

    id: NodeId
    created_at: Instant
    version: int = 0
    role: Role = Role.WORKER
    availability: Availability = Availability.ACTIVE
    labels: Pairs = ()
    leaving: bool = False

    @property
    def key(self) -> str:
        return self.id


class Stack(Record, tag="stack"):
    """A deployed stack; its name is its identity."""

    name: str
    owner: Owner
    created_at: Instant
    updated_at: Instant
    version: int = 0
    revision: RevisionId = RevisionId("")

    @property
    def key(self) -> str:
        return self.name


class Service(Record, tag="service"):
    """A service as it is wanted. `name` is scoped (`shop_web`); `spec` names a `SpecRow`.

    `version` moves with every write; `spec_version` is the version at which the current spec was submitted. `iteration`
    counts the runs of a job from 1 on: each submission of another spec is another run. 0 for everything else. `allowed` is
    what whoever submitted the spec might ask of hosts. `next` has been submitted after that, and waits for its turn."""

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
    next: Annotated[NextVersion | None, since(TURNS_LEVEL)] = None

    @property
    def key(self) -> str:
        return self.id

    @property
    def submitted(self) -> Service:
        """The service as it was last asked for, also if that waits for its turn."""
        version = self.next
        if version is None:
            return self
        return msgspec.structs.replace(
            self, spec=version.spec, settings=version.settings, spec_version=version.spec_version, allowed=version.allowed
        )


class SpecRow(Record, tag="spec"):
    """A content-addressed task spec; services and tasks name it by digest. `staged_at` protects it from collection until
    the service that needs it has come (so also for blobs)."""

    digest: SpecDigest
    spec: TaskSpec
    staged_at: Instant = Instant(0)

    @property
    def key(self) -> str:
        return self.digest


class Blob(Record, tag="blob"):
    """Content of a config, or of a secret (then `sealed`: encrypted under the cluster's key)."""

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
    """One run of a service's spec in a slot (replicated: 1..N; global: slot 0 and the node is the identity).

    `restarts` are the instants at which this slot was restarted under this spec (kept only as far as the restart policy
    counts), so attempts survive a change of leader. `rollout` is the generation of the rollout that created the task, 0
    for none. `replaces` is the task whose place this one takes: its host ports and reservations count as free for it.
    `version` is that of the state it was made in, which orders the tasks of a slot also when the clock stands still.
    `attachments` are its addresses, one per network of its spec; they are free again once it has stopped. `generic` are the
    generic resources it was given on its node, by name where the node names them.

    `iteration` is the run of the job that the task belongs to, 0 if its service is none. `order` says how it takes the place
    of `replaces` where the update settings don't: stop-first because both at once fit nowhere, start-first because the other
    is moved. With start-first the other is told to stop at `overlap_until` at the latest (0: when this one runs). `failures`
    counts the tasks of the same spec that have failed in the slot before this one, the first of them at `failing_since`.
    `why_made` and `why_stopped` are for people, in a few words each."""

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

    @property
    def key(self) -> str:
        return self.id


class Source(Record, tag="source"):
    """Where stacks come from: a directory, or a git repository with ref and path. A directory belongs to the `node` that named
    it: another node's may hold something else under its name. `moved`: it leads to another place than before, and what isn't
    there is removed only once somebody has approved that. `allowed` is what the stack files of a repository may ask of hosts,
    None: what the cluster says. `credentials` open the repository, None: those of the host that asks. `signers`: one of them
    has to have signed each commit, "" if nobody has to. `reverts`: a commit that fails gives way to the last one that had
    converged."""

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

    @property
    def key(self) -> str:
        return self.name


class Revision(Record, tag="revision"):
    """One state of a source as a whole: one commit, or one reading of a directory (or one `apply` by hand).

    `label` is what a person knows it by: the commit id, or a digest of the directory's content. `manifests` are its stacks as
    they were deployed, () if they aren't kept (any more). `changes` are what it changed, and `unlisted` how many more.
    `back_from`: somebody went back to it, from this commit. `approved_by`: who has let it go ahead, where somebody has to.
    `left` are the stacks that it left as they were, because they wait. `reverts`: if it ends badly, it gives way to what had
    converged before."""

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
    evidence: Annotated[tuple[Evidence, ...], since(4)] = ()

    @property
    def key(self) -> str:
        return self.id


class Event(Record, tag="event"):
    """One entry of the bounded ring that `stackd events` shows. `kind` is dotted: `task.failed`, `rollout.paused`. `revision`
    is the one that has caused it, if one has."""

    seq: int
    at: Instant
    kind: str
    subject: str
    message: str
    stack: str = ""
    principal: Principal = SYSTEM
    revision: Annotated[RevisionId, since(2)] = RevisionId("")

    @property
    def key(self) -> str:
        return f"{self.seq:020d}"


OVERLAY = "overlay"
NODE_LOCAL = frozenset({"bridge", "host", "none", "null", "macvlan", "ipvlan"})
"""Drivers whose networks end at the node: their addresses are the node's business."""


class Network(Record, tag="network"):
    """A network as it is wanted; its name is its name in the cluster. `stack` owns it, "" if it was made by hand. `removing`:
    nobody asks for it any more, and it goes with the last service and task that use it (so also for configs and secrets)."""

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
    """A config by name. Its content is the blob `digest`; tasks name that, not the config. `stack` owns it, "" if it was
    made by hand (so also for secrets)."""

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
    """A secret by name. Its content is the sealed blob `digest`; with a `driver` there is none, a plugin is asked for it."""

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


class Authority(Record, tag="authority"):
    """The cluster's certificate authority; the table holds one, under the key "default".

    What is secret is sealed with the cluster's key: the root's key (b"" if the cluster doesn't have it and so can't sign), and
    the secrets of the join tokens. `issuer` names the root's key as certificates do. `cluster` is what they call the cluster.
    During a `rotation` both roots are trusted and the new one signs."""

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
    """A person who has a certificate. Without this record, or beyond its role, the certificate is worth nothing."""

    name: str
    role: UserRole
    created_at: Instant
    version: int = 0

    @property
    def key(self) -> str:
        return self.name


class Guest(Record, tag="guest"):
    """A container that is no task, and that somebody has attached to networks. `id` is the one that its engine gave it; `runs`
    is what its node says. Its `attachments` are its own until it is detached or gone, also while it doesn't run."""

    needs_level: ClassVar[int] = 5

    id: TaskId
    name: str
    node_id: NodeId
    created_at: Instant
    attachments: tuple[Attachment, ...] = ()
    runs: bool = True

    @property
    def key(self) -> str:
        return self.id


class Certificate(Record, tag="certificate"):
    """The certificate of a host name: a `chain` in PEM form, and its key as sealed with the cluster's key. That of the host ""
    is the root of the cluster's own authority, which signs for names that no public one knows."""

    needs_level: ClassVar[int] = ROUTES_LEVEL

    host: str
    chain: bytes
    sealed_key: bytes
    issued_at: Instant
    renew_at: Instant
    until: Instant

    @property
    def key(self) -> str:
        return self.host

    def __repr__(self) -> str:
        return f"Certificate(host={self.host!r}, until={self.until})"


class NameOrder(Record, tag="name-order"):
    """A certificate that is being asked for. Entry nodes show the `answer` to whoever asks for the `token`. `url` is the order
    at the authority, "" before there is one, and `sealed_key` the key that the certificate will have. After `trouble` it is
    tried again at `next_try`; `attempts` are those that the authority has refused."""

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
    | Authority
    | User
    | Volume
    | Manifest
    | Guest
    | Certificate
    | NameOrder
)
"""Any stored record."""
