"""The Cluster service, `stackd.v1.Cluster`: nodes, certificates, join tokens and remote users.

This module is a table of RPC methods. Nodes call some of them with their own certificate, and users
call the rest. The repr of a message never shows secrets.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.api.views import AttachmentView, ClusterInfoView, NodeView, UserView
from stackd.api.views.volumes import LeavePlan
from stackd.base.errors import Refused
from stackd.engine.state.values import Availability, Role, UserRole
from stackd.engine.state.values.reboots import RebootStage
from stackd.engine.state.values.user_limits import OidcBinding, StackLimit


class JoinTokenRequest(Message, frozen=True, kw_only=True):
    role: Role
    entry: str = ""
    """The entry of the cluster file to bind the joining node to, if any."""


class JoinTokenResponse(Message, frozen=True, kw_only=True):
    """A join token, and the `addresses` at which managers accept joining nodes."""

    token: str
    addresses: tuple[str, ...]
    entry: str = ""

    def __repr__(self) -> str:
        return f"JoinTokenResponse(addresses={self.addresses})"


class UpdateNodeRequest(Message, frozen=True, kw_only=True):
    """Request to update a node, given by hostname or ID. None leaves a setting unchanged, and `labels` are added or replaced. A
    manager is demoted only if the remaining managers keep a quorum.
    """

    name: str
    availability: Availability | None = None
    role: Role | None = None
    labels: dict[str, str] = msgspec.field(default_factory=dict)
    labels_removed: tuple[str, ...] = ()
    force: bool = False
    """Drain without waiting for running migrations."""


class RecordRebootRequest(Message, frozen=True, kw_only=True):
    """Request to record the next stage of a node's reboot. The first stage stores the other fields (`RebootView`), and `drains`
    the node. The stage `returning` restores its availability.
    """

    node: str
    stage: RebootStage
    drains: bool = False
    command_digest: str = ""
    short_services: dict[str, int] = msgspec.field(default_factory=dict)


class RemoveNodeRequest(Message, frozen=True, kw_only=True):
    """Request to remove a node permanently. Removing a node that isn't down requires `force`."""

    name: str
    force: bool = False


class ChangeCertificatesRequest(Message, frozen=True, kw_only=True):
    """Request to set the lifetime of certificates issued from now on."""

    life_seconds: int


class RotateRootRequest(Message, frozen=True, kw_only=True):
    """Request to replace the root CA with the given certificate and key (PEM), or with a newly generated one if they are
    b"".
    """

    root: bytes = b""
    key: bytes = b""

    def __repr__(self) -> str:
        return f"RotateRootRequest(root={self.root!r})"


class AutolockRequest(Message, frozen=True, kw_only=True):
    """Request to turn autolock on or off: with autolock, managers need an unlock key to start. `rotate` generates a new key."""

    on: bool
    rotate: bool = False


class UnlockKeyResponse(Message, frozen=True, kw_only=True):
    """The managers' unlock key, or "" if autolock is off."""

    key: str

    def __repr__(self) -> str:
        return "UnlockKeyResponse()"


class IssueRestrictedUserRequest(Message, frozen=True, kw_only=True):
    """Request to add a user, who may be limited to some stacks, or log in with OIDC tokens. `request` is a certificate signing
    request (PEM). An OIDC user gets no certificate, and it is ignored.
    """

    name: str
    role: UserRole
    request: bytes
    life_seconds: int = 0
    limit: StackLimit | None = None
    oidc: OidcBinding | None = None


class IssuedUser(Message, frozen=True, kw_only=True):
    """A user's new certificate, the CA roots and the manager addresses. The private key stays with the client.

    `audience` is set instead of the certificate if the user logs in with OIDC tokens, and is the audience that those tokens
    must have.
    """

    certificate: bytes
    roots: bytes
    managers: tuple[str, ...]
    audience: str = ""


class Users(Message, frozen=True, kw_only=True):
    items: tuple[UserView, ...]


class UserRequest(Message, frozen=True, kw_only=True):
    name: str


class RenewRequest(Message, frozen=True, kw_only=True):
    """A node's request to renew its certificate. `request` is a certificate signing request (PEM) for a new key."""

    request: bytes


class RenewResponse(Message, frozen=True, kw_only=True):
    """A renewed certificate for the node's current role, and all CA roots that the node should trust."""

    certificate: bytes
    roots: bytes
    managers: tuple[str, ...]


class BecomeManagerRequest(Message, frozen=True, kw_only=True):
    """Request from a node with a manager certificate to join the Raft group. It will serve nodes at `address` (`host:port`)."""

    address: str


class MoveManagerRequest(Message, frozen=True, kw_only=True):
    """Request to change the `address` (`host:port`) at which a manager serves nodes."""

    address: str


class MembershipRequest(Message, frozen=True, kw_only=True):
    """A manager's question whether it was removed from the Raft group. `epoch` is that of the membership in its own log."""

    epoch: int


class MembershipResponse(Message, frozen=True, kw_only=True):
    """If `is_removed` is True, the removal is committed, so the manager may delete its Raft log."""

    is_removed: bool


class EpochResponse(Message, frozen=True, kw_only=True):
    """The `epoch` of the membership in the log of the manager `node`."""

    node: str
    epoch: int
    has_leader: bool


class QuorumResponse(Message, frozen=True, kw_only=True):
    """One manager's view without a leader. `unreachable` names those of the `voters` that it has no connection to, and
    `fenced_services` stop on nodes that reach no leader.
    """

    voters: int
    unreachable: tuple[str, ...]
    fenced_services: tuple[str, ...]


class NameSourceRequest(Message, frozen=True, kw_only=True):
    """Request to register the git repository or directory given on a manager's command line, so that the cluster deploys stacks
    from it. `kind` is directory | git. `allowed` lists the host paths and privileges that its stack files may use, or is None
    for the cluster default.
    """

    name: str
    kind: str
    location: str
    ref: str = ""
    path: str = ""
    interval_ns: int = 0
    allowed: tuple[str, ...] | None = None


class BecomeManagerResponse(Message, frozen=True, kw_only=True):
    """The data that a node needs to start as a new manager. `membership` is the encoded list of Raft members. `cluster_key` is
    secret, and may be stored only in the manager's key file.
    """

    cluster: str
    membership: bytes
    cluster_key: bytes
    unlock_key: str = ""

    def __repr__(self) -> str:
        return f"BecomeManagerResponse(cluster={self.cluster!r})"


class LeaveRequest(Message, frozen=True, kw_only=True):
    """A node's request to leave the cluster permanently. A manager may leave only if the remaining managers keep a quorum."""


class PlanLeaveRequest(Message, frozen=True, kw_only=True):
    """A node's question what would happen to data if it left the cluster, with or without `--force`."""

    force: bool = False


class AttachContainerRequest(Message, frozen=True, kw_only=True):
    """A node's request to attach a standalone container to a cluster network. `container` and `node` are full IDs."""

    network: str
    container: str
    name: str
    node: str
    aliases: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()


class FindNetworkRequest(Message, frozen=True, kw_only=True):
    """A node's request to look up a cluster network, by name, ID or ID prefix, for one of its containers."""

    network: str


class FoundNetwork(Message, frozen=True, kw_only=True):
    id: str
    name: str
    attachable: bool
    internal: bool


class DetachContainerRequest(Message, frozen=True, kw_only=True):
    """Request to detach a container from a network, or from all networks if `network` is "". `container` is a name, an ID or an
    ID prefix.
    """

    network: str
    container: str
    node: str


class BackupPiece(Message, frozen=True, kw_only=True):
    """One chunk of a backup of the cluster state (`raft.backup`)."""

    data: bytes

    def __repr__(self) -> str:
        return f"BackupPiece(<{len(self.data)} bytes>)"


CLUSTER_INFO = Unary("Cluster.Info", Empty, ClusterInfoView, needs=UserRole.VIEWER)
QUORUM = Unary("Cluster.Quorum", Empty, QuorumResponse, needs=UserRole.VIEWER, local=True)
JOIN_TOKEN = Unary("Cluster.JoinToken", JoinTokenRequest, JoinTokenResponse)
ROTATE_TOKEN = Unary("Cluster.RotateToken", JoinTokenRequest, JoinTokenResponse)
UPDATE_NODE = Unary("Cluster.UpdateNode", UpdateNodeRequest, NodeView)
RECORD_REBOOT = Unary("Cluster.RecordReboot", RecordRebootRequest, Empty)
REMOVE_NODE = Unary("Cluster.RemoveNode", RemoveNodeRequest, Empty)
CHANGE_CERTIFICATES = Unary("Cluster.ChangeCertificates", ChangeCertificatesRequest, ClusterInfoView)
ROTATE_ROOT = Unary("Cluster.RotateRoot", RotateRootRequest, ClusterInfoView)
SET_AUTOLOCK = Unary("Cluster.SetAutolock", AutolockRequest, UnlockKeyResponse)
UNLOCK_KEY = Unary("Cluster.UnlockKey", Empty, UnlockKeyResponse)
ISSUE_RESTRICTED_USER = Unary("Cluster.IssueRestrictedUser", IssueRestrictedUserRequest, IssuedUser)
USERS = Unary("Cluster.Users", Empty, Users)
REMOVE_USER = Unary("Cluster.RemoveUser", UserRequest, Empty)
BACKUP = Streaming("Cluster.Backup", Empty, BackupPiece)
RENEW = Unary("Cluster.Renew", RenewRequest, RenewResponse, nodes=Role.WORKER)
BECOME_MANAGER = Unary("Cluster.BecomeManager", BecomeManagerRequest, BecomeManagerResponse, nodes=Role.MANAGER)
MOVE_MANAGER = Unary("Cluster.MoveManager", MoveManagerRequest, Empty, nodes=Role.MANAGER)
CHECK_MEMBERSHIP = Unary("Cluster.CheckMembership", MembershipRequest, MembershipResponse, nodes=Role.MANAGER)
EPOCH = Unary("Cluster.Epoch", Empty, EpochResponse, nodes=Role.MANAGER, local=True)
NAME_SOURCE = Unary("Cluster.NameSource", NameSourceRequest, Empty, nodes=Role.MANAGER)
FIND_NETWORK = Unary("Cluster.FindNetwork", FindNetworkRequest, FoundNetwork, nodes=Role.WORKER)
ATTACH_CONTAINER = Unary("Cluster.AttachContainer", AttachContainerRequest, AttachmentView, nodes=Role.WORKER)
DETACH_CONTAINER = Unary("Cluster.DetachContainer", DetachContainerRequest, Empty, nodes=Role.WORKER)
LEAVE = Unary("Cluster.Leave", LeaveRequest, Empty, nodes=Role.WORKER)
PLAN_LEAVE = Unary("Cluster.PlanLeave", PlanLeaveRequest, LeavePlan, nodes=Role.WORKER)
REPORT_FORCED_LEAVE = Unary("Cluster.ReportForcedLeave", Empty, Empty, nodes=Role.WORKER)

CLUSTER_METHODS = methods_in(globals())


def ambiguous_node_error(name: str, nodes: Iterable[tuple[str, str]]) -> Refused:
    """Return the error for a name that several nodes have, listing each node's ID and state. Duplicate names occur after the
    cluster is restored from a backup, which keeps the records of the old nodes.
    """
    listing = ", ".join(f"{node_id} ({state})" for node_id, state in nodes)
    return Refused(
        "node.ambiguous", f'multiple nodes are named "{name}": {listing}', hint="specify the node by its ID or an ID prefix"
    )
