"""What stored records are made of: kinds, states, and records that lie inside others.

Nothing here is a record of its own: none has a key or a table. Rows are in `model` and `status`, and the rules that they
keep hold here as well: frozen, array-like, new fields only at the end and with a default.
"""

from __future__ import annotations

import enum
from typing import Annotated, ClassVar

from stackd.base.ids import NetworkId, NodeId, SpecDigest, TaskId
from stackd.base.levels import since
from stackd.base.records import Pairs, Record
from stackd.base.time import Instant
from stackd.engine.state.policy import EVERYTHING
from stackd.spec.stack import ROUTES_LEVEL, Resources, ServiceSettings

BACKUPS_LEVEL = 5
"""From this feature level on managers know of backups of volumes."""


class PrincipalKind(enum.StrEnum):
    LOCAL_USER = "local-user"
    CERTIFICATE = "certificate"
    NODE = "node"
    SOURCE = "source"
    SYSTEM = "system"


class Principal(Record):
    """Who did it."""

    kind: PrincipalKind
    name: str

    def __str__(self) -> str:
        return f"{self.kind}:{self.name}"


SYSTEM = Principal(kind=PrincipalKind.SYSTEM, name="stackd")


class VolumeHome(Record):
    """The data of a service's slot in a volume is on this node, from before the cluster had the service."""

    volume: str
    service: str
    slot: int
    node_id: NodeId


class Role(enum.StrEnum):
    MANAGER = "manager"
    WORKER = "worker"


class Availability(enum.StrEnum):
    ACTIVE = "active"
    PAUSE = "pause"
    DRAIN = "drain"


class NodeState(enum.StrEnum):
    UNKNOWN = "unknown"
    DOWN = "down"
    READY = "ready"
    DISCONNECTED = "disconnected"


class NodeDescription(Record):
    """What an agent says of its host. `executors` names what it can run tasks with, best first; `features` are words such
    as "ports-map" (published ports may differ from target ports) that filters ask for."""

    hostname: str
    os: str = ""
    arch: str = ""
    resources: Resources = Resources()
    executors: tuple[str, ...] = ()
    engine_version: str = ""
    engine_labels: Pairs = ()
    features: tuple[str, ...] = ()


class NodeTrouble(Record):
    """What keeps a node from doing its work although its agent is there, as a clause: "its Docker engine does not answer".

    `unattended`: nobody looks after the tasks that run there either; else they run on, and only new ones can't be made.
    `lasting`: it has gone on for so long that other nodes had better do the work."""

    reason: str
    unattended: bool = False
    lasting: bool = False


class NodeCertificate(Record):
    """The certificate that a node uses: the role it gives, the key that signed it (see `Authority`), and when it ends."""

    role: Role
    issuer: str
    until: Instant


class ManagerStatus(Record):
    """A manager as a member of consensus: where nodes reach it, "" for one that serves no others; whether it has a vote, and
    whether the leader reaches it."""

    address: str = ""
    voter: bool = True
    reachable: bool = True
    leader: bool = False


class Owner(Record):
    """Who owns a stack: a source, or ("" as source) whoever applied it by hand."""

    source: str = ""
    file: str = ""


class PreviousSpec(Record):
    """What a service was before its last change, one level deep, for rollback."""

    spec: SpecDigest
    settings: ServiceSettings
    spec_version: int
    allowed: Annotated[tuple[str, ...], since(2)] = EVERYTHING


class NextVersion(Record):
    """What a service will be once what it depends on has got there (`slots.turns`); `at` is when that was submitted."""

    spec: SpecDigest
    settings: ServiceSettings
    spec_version: int
    at: Instant
    allowed: tuple[str, ...] = EVERYTHING


class Change(Record):
    """One thing that a revision changed: a service as a whole, or the field of it that the stack file decides with `key`, from
    `before` to `after` as the file says them. `file` and `line` are where the new value is written, where that is known. Lists
    are only named: environment and command are among them, which often hold secrets."""

    service: str
    action: ChangeAction
    key: str = ""
    before: str = ""
    after: str = ""
    file: str = ""
    line: int = 0


class StartGate(Record):
    """Why a task is held at READY: not before `not_before`, and not before task `after` has stopped (SwarmKit's delayed start,
    semantics 9, as stored data). `give_up_at` is of the first release, which waited no longer; nothing reads it."""

    not_before: Instant
    after: TaskId = TaskId("")
    give_up_at: Instant = Instant(0)


class Attachment(Record):
    """What a task or a service has on a network: addresses with the length of their prefix, "10.0.16.5/20"; "" is none.

    `network` is the network's id, not its name: one that is removed and made again under the same name is another network,
    while tasks of the first may still be stopping."""

    network: NetworkId
    v4: str = ""
    v6: str = ""


class RolloutState(enum.StrEnum):
    """SwarmKit's update states (semantics 8.3)."""

    UPDATING = "updating"
    PAUSED = "paused"
    COMPLETED = "completed"
    ROLLBACK_STARTED = "rollback_started"
    ROLLBACK_PAUSED = "rollback_paused"
    ROLLBACK_COMPLETED = "rollback_completed"


ACTIVE = frozenset({RolloutState.UPDATING, RolloutState.ROLLBACK_STARTED})
PAUSED = frozenset({RolloutState.PAUSED, RolloutState.ROLLBACK_PAUSED})


class SourceKind(enum.StrEnum):
    DIRECTORY = "directory"
    GIT = "git"


class SealedCredentials(Record):
    """What opens a repository, sealed with the cluster's key. `parts` says in words what there is."""

    sealed: bytes
    parts: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"SealedCredentials({', '.join(self.parts)})"


class Suspension(Record):
    """A source isn't followed for a while. `until` 0: until somebody resumes it."""

    at: Instant
    principal: Principal
    reason: str = ""
    until: Instant = Instant(0)


class Approval(Record):
    """Somebody has let a source's commit go ahead, `at_once`: also outside of its windows."""

    commit: str
    at: Instant
    principal: Principal
    at_once: Annotated[bool, since(4)] = False


class WaitReason(enum.StrEnum):
    APPROVAL = "approval"
    WINDOW = "window"


class Wait(Record):
    """What a source says of a stack ("": of all) isn't deployed yet. `until` is when its window opens, 0 if nobody knows."""

    needs_level: ClassVar[int] = 4

    stack: str
    reason: WaitReason
    until: Instant = Instant(0)
    since: Instant = Instant(0)


class Hold(Record):
    """Somebody went back to an earlier revision: the source's `commit` isn't deployed (again), but whatever comes after it."""

    commit: str
    at: Instant
    principal: Principal


class Recipients(Record):
    """Whom to tell of a stack, "" for all that no other names: secrets by name, each with the address of a target."""

    needs_level: ClassVar[int] = 4

    stack: str
    secrets: tuple[str, ...]


class Outlets(Record):
    """Where news of a source go, as the settings in it say. `forge` None: no statuses of commits; "": what its host is known
    for. `token` names a secret, "" is the source's own."""

    needs_level: ClassVar[int] = 4

    recipients: tuple[Recipients, ...] = ()
    forge: str | None = None
    token: str = ""


class Told(Record):
    """What people or a forge were told, and when. `is_over`: also that it has passed."""

    needs_level: ClassVar[int] = 4

    key: str
    subject: str
    at: Instant
    is_over: bool = False


class PassedCommit(Record):
    """A commit of a source of which nothing was deployed: it was refused (`error`), a `newer` one has come before that, or it
    still waits."""

    needs_level: ClassVar[int] = 5

    commit: str
    author: str = ""
    subject: str = ""
    error: str = ""
    newer: str = ""
    at: Instant = Instant(0)


class Evidence(Record):
    """How a task has failed: what its node said of it, and what it said itself last. A health check's output and a lack of
    memory are in the `message`."""

    needs_level: ClassVar[int] = 4

    task: str
    node: NodeId
    at: Instant
    message: str = ""
    exit_code: int | None = None
    last_lines: tuple[str, ...] = ()


class ChangeAction(enum.StrEnum):
    CREATE = "create"
    UPDATE = "update"
    REMOVE = "remove"


class RevisionState(enum.StrEnum):
    PENDING = "pending"
    AWAITING_APPROVAL = "awaiting_approval"
    ROLLING = "rolling"
    CONVERGED = "converged"
    FAILED = "failed"
    ROLLED_BACK = "rolled_back"
    SUPERSEDED = "superseded"
    QUARANTINED = "quarantined"


class RootRotation(Record):
    """The root that takes the place of the present one. `crossed_pem` is the new one as signed by the old."""

    root_pem: bytes
    sealed_key: bytes
    crossed_pem: bytes
    issuer: str
    started_at: Instant


class FileKey(Record):
    """A key of age that files in sources are encrypted for: its public half, and its private one as sealed with the cluster's
    key."""

    needs_level: ClassVar[int] = 3

    recipient: str
    sealed: bytes
    created_at: Instant


class SealedLogin(Record):
    """What opens a registry of images, sealed with the cluster's key. `parts` says in words what there is."""

    needs_level: ClassVar[int] = 4

    registry: str
    sealed: bytes
    created_at: Instant
    user: str = ""
    parts: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"SealedLogin({self.registry}: {', '.join(self.parts)})"


class BackupTarget(Record):
    """A place for backups of volumes. `sealed` is what opens it, with the cluster's key; `parts` says in words what there
    is."""

    needs_level: ClassVar[int] = BACKUPS_LEVEL

    name: str
    location: str
    sealed: bytes
    created_at: Instant
    parts: tuple[str, ...] = ()

    def __repr__(self) -> str:
        return f"BackupTarget({self.name}: {self.location})"


class Acme(Record):
    """An authority that signs for public names: its directory, and the key of the cluster's account there as sealed with the
    cluster's key. `roots` (PEM) are trusted for it beside those of the system. No `email`: none is asked. Names are proved by
    the `challenge`, "" for http-01; the program `hook` on the managers changes DNS for dns-01, "" for none."""

    needs_level: ClassVar[int] = ROUTES_LEVEL

    email: str
    directory: str = ""
    sealed_key: bytes = b""
    roots: bytes = b""
    challenge: str = ""
    hook: str = ""

    def __repr__(self) -> str:
        return f"Acme({self.directory})"


class PushedImage(Record):
    """An image that the cluster has itself. `content` is the archive that holds it, `ids` are those of its forms for several
    platforms. `renamed`: the archive has no name for it."""

    needs_level: ClassVar[int] = 4

    name: str
    content: str
    size_bytes: int
    pushed_at: Instant
    ids: tuple[str, ...] = ()
    renamed: bool = False


class UserRole(enum.StrEnum):
    """What a person may do from afar; each may also do what those before it may."""

    VIEWER = "viewer"
    DEPLOYER = "deployer"
    ADMIN = "admin"

    def allows(self, needed: UserRole) -> bool:
        order = tuple(UserRole)
        return order.index(self) >= order.index(needed)

    def within(self, other: UserRole) -> UserRole:
        """What both allow."""
        return self if other.allows(self) else other
