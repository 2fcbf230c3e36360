"""The Node service, `stackd.v1.Node`: what the daemon of this very machine is asked to do, over its unix socket alone.

It answers also while the node belongs to no cluster, waits for its unlock key, or has no manager: what it does concerns this
node, and none of it is carried on to another one.
"""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.views import AttachmentView
from stackd.spec.stack import StackSpec

CHANGE_SECONDS = 300.0
"""How long this machine's daemon may take to change what the node is: its tasks may have to stop first."""


class InitRequest(Message, frozen=True, kw_only=True):
    """Make this node the first manager of a cluster that others can join. Addresses are HOST[:PORT]; "" is the default. `root`
    and `key` (PEM) are a certificate authority that people bring, b"" for a new one."""

    listen: str = ""
    advertise: str = ""
    root: bytes = b""
    key: bytes = b""

    def __repr__(self) -> str:
        return f"InitRequest(listen={self.listen!r}, advertise={self.advertise!r})"


class JoinClusterRequest(Message, frozen=True, kw_only=True):
    """Join the cluster of `token`, one of whose managers takes joiners at `manager` (HOST[:PORT])."""

    token: str
    manager: str
    listen: str = ""
    advertise: str = ""
    availability: str = "active"

    def __repr__(self) -> str:
        return f"JoinClusterRequest(manager={self.manager!r})"


class LeaveClusterRequest(Message, frozen=True, kw_only=True):
    """Leave the cluster. `force`: also if no manager can be asked, or the others can't go on; then this node only forgets."""

    force: bool = False


class UnlockRequest(Message, frozen=True, kw_only=True):
    """Go on starting, with this unlock key."""

    key: str

    def __repr__(self) -> str:
        return "UnlockRequest()"


class LocalNodeView(Message, frozen=True, kw_only=True):
    """This node as it knows itself. `state` is idle (in no cluster) | locked | alone (a cluster of one, without listeners) |
    worker | manager; `managers` are the addresses it remembers; `message` says what it waits for, `doing` how far a command is
    that is under way here (join, leave)."""

    node_id: str
    cluster: str
    state: str
    executor: str = ""
    advertise: str = ""
    managers: tuple[str, ...] = ()
    certificate_until: str | None = None
    message: str = ""
    doing: str = ""


class InPlaceRequest(Message, frozen=True, kw_only=True):
    """What would become of the containers that Compose or Swarm run here for these stacks? `offer`: let the next tasks of these
    stacks have them, and none that were offered before."""

    stacks: tuple[StackSpec, ...]
    offer: bool = False


class ContainerView(Message, frozen=True, kw_only=True):
    """A container that runs without stackd. `fate` is adopted (a task gets it, and its processes go on) | followed (a
    task starts beside it, and it ends when that has its clients) | replaced (it is stopped before the task starts;
    `differences` are the keys in which it isn't what the file says, none for a swarm's) | left (no task needs it). `node` is
    that of a swarm's."""

    service: str
    slot: int
    container_id: str
    name: str
    started_at: str
    fate: str
    differences: tuple[str, ...] = ()
    node: str = ""


class InPlaceView(Message, frozen=True, kw_only=True):
    items: tuple[ContainerView, ...]


class ReleaseRequest(Message, frozen=True, kw_only=True):
    """Give back the containers of a stack, in two steps around its removal: `step` is begin (they go on when their tasks end) |
    undo | finish (what had been replaced is started again, if the stack's tasks are gone)."""

    stack: str
    step: str


class ReleaseView(Message, frozen=True, kw_only=True):
    """The names of the containers that go on, of those that were started again, or will be, and of those for which it is too
    early to say."""

    kept: tuple[str, ...] = ()
    restored: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()


class InviteRequest(Message, frozen=True, kw_only=True):
    """Let a browser see the page as this user of the cluster, for so long after it has used the link."""

    user: str
    stay_seconds: float


class Invitation(Message, frozen=True, kw_only=True):
    """A link that works once. Its repr doesn't show it."""

    url: str
    role: str

    def __repr__(self) -> str:
        return f"Invitation(role={self.role!r})"


class AttachRequest(Message, frozen=True, kw_only=True):
    """Have a container of this node's engine on a network of the cluster; `container` is its name, its id or how that begins.
    For the way back `network` "" is all."""

    network: str
    container: str


LOCAL_NODE = Unary("Node.Info", Empty, LocalNodeView, local=True)
INIT_CLUSTER = Unary("Node.Init", InitRequest, LocalNodeView, local=True, timeout_seconds=CHANGE_SECONDS)
JOIN_CLUSTER = Unary("Node.Join", JoinClusterRequest, LocalNodeView, local=True, timeout_seconds=CHANGE_SECONDS)
LEAVE_CLUSTER = Unary("Node.Leave", LeaveClusterRequest, LocalNodeView, local=True, timeout_seconds=CHANGE_SECONDS)
UNLOCK = Unary("Node.Unlock", UnlockRequest, LocalNodeView, local=True, timeout_seconds=CHANGE_SECONDS)
TAKE_IN_PLACE = Unary("Node.TakeInPlace", InPlaceRequest, InPlaceView, local=True)
RELEASE = Unary("Node.Release", ReleaseRequest, ReleaseView, local=True)
INVITE = Unary("Node.Invite", InviteRequest, Invitation, local=True)
ATTACH = Unary("Node.Attach", AttachRequest, AttachmentView, local=True)
DETACH = Unary("Node.Detach", AttachRequest, Empty, local=True)

NODE_METHODS = methods_in(globals())
