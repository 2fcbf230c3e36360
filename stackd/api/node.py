"""The Node service, `stackd.v1.Node`: operations on the local daemon, served only on its Unix socket.

It also works while the node is in no cluster, is waiting for its unlock key, or can't reach a manager. Its calls concern only
this node and are never forwarded.
"""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Streaming, Unary, methods_in
from stackd.api.views import AttachmentView, LogLineView, ProblemView
from stackd.api.views.volumes import LeavePlan
from stackd.spec.stack import StackSpec

CHANGE_SECONDS = 300.0
"""Timeout for calls that change the node's role or cluster membership, which may have to stop its tasks first."""


class InitRequest(Message, frozen=True, kw_only=True):
    """Request to make this node the first manager of a cluster that other nodes can join. Addresses are HOST[:PORT], or "" for
    the default. `root` and `key` (PEM) are a user-supplied CA, or b"" to generate one.
    """

    listen: str = ""
    advertise: str = ""
    root: bytes = b""
    key: bytes = b""
    force_new: bool = False
    """If the node is a manager already, make it the only one, to recover from a lost quorum."""
    data_path_address: str = ""
    data_path_port: int = 0
    """The node's IP address or interface for traffic between tasks, and the cluster's UDP port for it, if not the defaults."""
    encrypt_traffic: bool | None = None
    encrypts_by_default: bool = True
    """Encrypt unless a user has chosen otherwise, here or earlier. False leaves the choice open, as an upgrade does."""

    def __repr__(self) -> str:
        return f"InitRequest(listen={self.listen!r}, advertise={self.advertise!r})"


class JoinClusterRequest(Message, frozen=True, kw_only=True):
    """Request to join the cluster of `token` through the manager at `manager` (HOST[:PORT])."""

    token: str
    manager: str
    listen: str = ""
    advertise: str = ""
    availability: str = "active"
    data_path_address: str = ""

    def __repr__(self) -> str:
        return f"JoinClusterRequest(manager={self.manager!r})"


class LeaveClusterRequest(Message, frozen=True, kw_only=True):
    """Request to leave the cluster. `force` leaves even if no manager is reachable or the others would lose quorum; the node
    then only discards its local state.
    """

    force: bool = False


class UnlockRequest(Message, frozen=True, kw_only=True):
    """Request to unlock an autolocked manager, so that it finishes starting."""

    key: str

    def __repr__(self) -> str:
        return "UnlockRequest()"


class LocalNodeView(Message, frozen=True, kw_only=True):
    """The local node's own state. `state` is idle (in no cluster) | locked | alone (a single-node cluster without listeners) |
    worker | manager. `managers` are the saved manager addresses, `message` says what the node is waiting for, and `doing` is
    the progress of a running join or leave. `problems` are the network problems that the node knows of by itself.
    """

    node_id: str
    cluster: str
    state: str
    executor: str = ""
    advertise: str = ""
    managers: tuple[str, ...] = ()
    certificate_until: str | None = None
    message: str = ""
    doing: str = ""
    problems: tuple[ProblemView, ...] = ()


class InPlaceRequest(Message, frozen=True, kw_only=True):
    """Request to preview which local containers, started by Compose or Swarm, stackd could take over as tasks of these stacks
    without restarting them. With `offer`, the stacks' next tasks may actually take them over, and any earlier such permission
    is withdrawn.
    """

    stacks: tuple[StackSpec, ...]
    offer: bool = False


class ContainerView(Message, frozen=True, kw_only=True):
    """A container started by Compose or Swarm, and what happens to it when stackd takes over its stack. `node` is set for a
    Swarm container. `fate` is one of:

    - adopted: a task takes it over, and its processes keep running.
    - followed: a task starts next to it, and it stops once that task serves its clients.
    - replaced: it is stopped before the task starts. `differences` lists the keys in which it differs from the stack file
      (empty for a Swarm container).
    - left: no task needs it.
    """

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
    """Request to stop managing the existing Docker containers that stackd took over for a stack, sent before and after the
    stack's removal. `step` is begin (keep the containers running when their tasks end) | undo | finish (restart the original
    containers that stackd had stopped, once the stack's tasks are gone).
    """

    stack: str
    step: str


class ReleaseView(Message, frozen=True, kw_only=True):
    """The result of undoing stackd's takeover of existing Docker containers, by container name: `kept` keep running, `restored`
    were or will be restarted, and `waiting` are still undecided.
    """

    kept: tuple[str, ...] = ()
    restored: tuple[str, ...] = ()
    waiting: tuple[str, ...] = ()


class InviteRequest(Message, frozen=True, kw_only=True):
    """Request for a dashboard sign-in link for a cluster user. The session lasts `stay_seconds` from when the link is used."""

    user: str
    stay_seconds: float


class Invitation(Message, frozen=True, kw_only=True):
    """A single-use dashboard sign-in link. The repr omits the URL."""

    url: str
    role: str
    id: str = ""
    not_stored: str = ""
    """The reason why the link exists only in this daemon's memory, if it does."""

    def __repr__(self) -> str:
        return f"Invitation(role={self.role!r})"


class AttachRequest(Message, frozen=True, kw_only=True):
    """Request to attach a local Docker container to a cluster network, or to detach it. `container` is a name, an ID or an ID
    prefix. When detaching, an empty `network` means all networks.
    """

    network: str
    container: str


class StopTasksProgress(Message, frozen=True, kw_only=True):
    """The names of the tasks that still run while the node stops them for a host shutdown. `done` marks the last message."""

    running: tuple[str, ...] = ()
    done: bool = False


class LocalTaskView(Message, frozen=True, kw_only=True):
    """A task as its own node sees it. `waits` is the reason why it doesn't start without a leader."""

    id: str
    name: str
    stack: str
    service: str
    desired_state: str
    state: str
    since: str | None
    error: str = ""
    waits: str = ""


class LocalTasksRequest(Message, frozen=True, kw_only=True):
    """Request for the local tasks of some stacks or services, or of all. `history` includes those that were told to stop."""

    names: tuple[str, ...] = ()
    history: bool = False


class LocalTasks(Message, frozen=True, kw_only=True):
    """The tasks of one node, and its connection to a leader."""

    node: str
    connected: bool
    items: tuple[LocalTaskView, ...] = ()


class LocalLogsRequest(Message, frozen=True, kw_only=True):
    """Request for the local logs of a service, stack or task. The fields are those of `LogsRequest`."""

    name: str
    follow: bool = False
    tail: int = -1
    since_ns: int = 0
    until_ns: int = 0
    grep: str = ""


class LocalLogLines(Message, frozen=True, kw_only=True):
    items: tuple[LogLineView, ...]


LOCAL_TASKS = Unary("Node.Tasks", LocalTasksRequest, LocalTasks, local=True)
LOCAL_LOGS = Streaming("Node.Logs", LocalLogsRequest, LocalLogLines, local=True)
LOCAL_NODE = Unary("Node.Info", Empty, LocalNodeView, local=True)
INIT_CLUSTER = Unary("Node.Init", InitRequest, LocalNodeView, local=True, timeout_seconds=CHANGE_SECONDS)
JOIN_CLUSTER = Unary("Node.Join", JoinClusterRequest, LocalNodeView, local=True, timeout_seconds=CHANGE_SECONDS)
LEAVE_CLUSTER = Unary("Node.Leave", LeaveClusterRequest, LocalNodeView, local=True, timeout_seconds=CHANGE_SECONDS)
PLAN_LEAVE_CLUSTER = Unary("Node.PlanLeave", LeaveClusterRequest, LeavePlan, local=True)
UNLOCK = Unary("Node.Unlock", UnlockRequest, LocalNodeView, local=True, timeout_seconds=CHANGE_SECONDS)
TAKE_IN_PLACE = Unary("Node.TakeInPlace", InPlaceRequest, InPlaceView, local=True)
RELEASE = Unary("Node.Release", ReleaseRequest, ReleaseView, local=True)
INVITE = Unary("Node.Invite", InviteRequest, Invitation, local=True)
ATTACH = Unary("Node.Attach", AttachRequest, AttachmentView, local=True)
DETACH = Unary("Node.Detach", AttachRequest, Empty, local=True)
STOP_TASKS = Streaming("Node.StopTasks", Empty, StopTasksProgress, local=True)

NODE_METHODS = methods_in(globals())
