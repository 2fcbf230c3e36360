"""The Cluster service, `stackd.v1.Cluster`: nodes, certificates, join tokens and who may call from afar.

Like Control (`api/control/service.py`) it is one table of methods. Some are called by nodes in their own name, with the certificate
that they have; the rest by people. What is secret in an answer isn't shown by its repr.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.api.views import AttachmentView, ClusterInfoView, NodeView, UserView
from stackd.base.errors import Refused
from stackd.engine.state.values import Availability, Role, UserRole


class JoinTokenRequest(Message, frozen=True, kw_only=True):
    role: Role


class JoinTokenResponse(Message, frozen=True, kw_only=True):
    """`addresses` are where managers take joiners."""

    token: str
    addresses: tuple[str, ...]

    def __repr__(self) -> str:
        return f"JoinTokenResponse(addresses={self.addresses})"


class UpdateNodeRequest(Message, frozen=True, kw_only=True):
    """Change a node, named by hostname or id; None leaves a setting as it is. `labels` are added or replaced. A manager is
    demoted only if the others can go on without it."""

    name: str
    availability: Availability | None = None
    role: Role | None = None
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    labels_removed: tuple[str, ...] = ()


class RemoveNodeRequest(Message, frozen=True, kw_only=True):
    """Take a node out for good; one that isn't down only with `force`."""

    name: str
    force: bool = False


class ChangeCertificatesRequest(Message, frozen=True, kw_only=True):
    """How long certificates live that are issued from now on."""

    life_seconds: int


class RotateRootRequest(Message, frozen=True, kw_only=True):
    """Replace the root by this one (PEM), or by a new one (b"")."""

    root: bytes = b""
    key: bytes = b""

    def __repr__(self) -> str:
        return f"RotateRootRequest(root={self.root!r})"


class AutolockRequest(Message, frozen=True, kw_only=True):
    """Let managers start only with an unlock key, or without one. `rotate`: with another one than at present."""

    on: bool
    rotate: bool = False


class UnlockKeyResponse(Message, frozen=True, kw_only=True):
    """`key` is "" while managers start without."""

    key: str

    def __repr__(self) -> str:
        return "UnlockKeyResponse()"


class IssueUserRequest(Message, frozen=True, kw_only=True):
    """Let a person call with this role; `request` is a certificate request in PEM form."""

    name: str
    role: UserRole
    request: bytes
    life_seconds: int = 0


class IssuedUser(Message, frozen=True, kw_only=True):
    """What a person needs besides the key: `managers` are where they answer."""

    certificate: bytes
    roots: bytes
    managers: tuple[str, ...]


class Users(Message, frozen=True, kw_only=True):
    items: tuple[UserView, ...]


class UserRequest(Message, frozen=True, kw_only=True):
    name: str


class RenewRequest(Message, frozen=True, kw_only=True):
    """A node asks for another certificate for itself: `request` in PEM form, for a new key."""

    request: bytes


class RenewResponse(Message, frozen=True, kw_only=True):
    """The certificate is for the role that the node has now. `roots` are all that it shall trust."""

    certificate: bytes
    roots: bytes
    managers: tuple[str, ...]


class BecomeManagerRequest(Message, frozen=True, kw_only=True):
    """A node with a manager's certificate, about to start a member: `address` is where it will serve nodes, `host:port`."""

    address: str


class MoveManagerRequest(Message, frozen=True, kw_only=True):
    """A manager serves nodes at another `address` now, `host:port`."""

    address: str


class NameSourceRequest(Message, frozen=True, kw_only=True):
    """A manager was started with this source on its command line. `kind` is directory | git; `allowed` is what its stack files
    may ask of hosts, None: what the cluster says."""

    name: str
    kind: str
    location: str
    ref: str = ""
    path: str = ""
    interval_ns: int = 0
    allowed: tuple[str, ...] | None = None


class BecomeManagerResponse(Message, frozen=True, kw_only=True):
    """`membership` is what `raft.membership.decode_membership` reads; `cluster_key` is for the key file and nothing else."""

    cluster: str
    membership: bytes
    cluster_key: bytes
    unlock_key: str = ""

    def __repr__(self) -> str:
        return f"BecomeManagerResponse(cluster={self.cluster!r})"


class LeaveRequest(Message, frozen=True, kw_only=True):
    """A node asks to be let go for good. A manager only if the others can go on without it."""


class AttachContainerRequest(Message, frozen=True, kw_only=True):
    """A node asks for a place on a network for a container of its engine. `container` is its whole id, `node` the node's."""

    network: str
    container: str
    name: str
    node: str


class DetachContainerRequest(Message, frozen=True, kw_only=True):
    """Take a container off a network, or off all (""). `container` is its name or its id, or how that begins."""

    network: str
    container: str
    node: str


class BackupPiece(Message, frozen=True, kw_only=True):
    """The next bytes of a backup (`raft.backup`)."""

    data: bytes

    def __repr__(self) -> str:
        return f"BackupPiece(<{len(self.data)} bytes>)"


CLUSTER_INFO = Unary("Cluster.Info", Empty, ClusterInfoView, needs=UserRole.VIEWER)
JOIN_TOKEN = Unary("Cluster.JoinToken", JoinTokenRequest, JoinTokenResponse)
ROTATE_TOKEN = Unary("Cluster.RotateToken", JoinTokenRequest, JoinTokenResponse)
UPDATE_NODE = Unary("Cluster.UpdateNode", UpdateNodeRequest, NodeView)
REMOVE_NODE = Unary("Cluster.RemoveNode", RemoveNodeRequest, Empty)
CHANGE_CERTIFICATES = Unary("Cluster.ChangeCertificates", ChangeCertificatesRequest, ClusterInfoView)
ROTATE_ROOT = Unary("Cluster.RotateRoot", RotateRootRequest, ClusterInfoView)
SET_AUTOLOCK = Unary("Cluster.SetAutolock", AutolockRequest, UnlockKeyResponse)
UNLOCK_KEY = Unary("Cluster.UnlockKey", Empty, UnlockKeyResponse)
ISSUE_USER = Unary("Cluster.IssueUser", IssueUserRequest, IssuedUser)
USERS = Unary("Cluster.Users", Empty, Users)
REMOVE_USER = Unary("Cluster.RemoveUser", UserRequest, Empty)
BACKUP = Streaming("Cluster.Backup", Empty, BackupPiece)
RENEW = Unary("Cluster.Renew", RenewRequest, RenewResponse, nodes=Role.WORKER)
BECOME_MANAGER = Unary("Cluster.BecomeManager", BecomeManagerRequest, BecomeManagerResponse, nodes=Role.MANAGER)
MOVE_MANAGER = Unary("Cluster.MoveManager", MoveManagerRequest, Empty, nodes=Role.MANAGER)
NAME_SOURCE = Unary("Cluster.NameSource", NameSourceRequest, Empty, nodes=Role.MANAGER)
ATTACH_CONTAINER = Unary("Cluster.AttachContainer", AttachContainerRequest, AttachmentView, nodes=Role.WORKER)
DETACH_CONTAINER = Unary("Cluster.DetachContainer", DetachContainerRequest, Empty, nodes=Role.WORKER)
LEAVE = Unary("Cluster.Leave", LeaveRequest, Empty, nodes=Role.WORKER)

CLUSTER_METHODS = methods_in(globals())


def several_nodes(name: str, nodes: Iterable[tuple[str, str]]) -> Refused:
    """The refusal that tells nodes of one name apart, by id and state: after a restore that of old is still there."""
    told = ", ".join(f"{node_id} ({state})" for node_id, state in nodes)
    return Refused(
        "node.ambiguous", f'several nodes are called "{name}": {told}', hint="name it by its id, or the beginning of it"
    )
