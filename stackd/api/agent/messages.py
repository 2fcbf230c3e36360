"""What dispatcher and agent say to each other.

The agent opens with `Hello`; the dispatcher answers with one complete `Assignments` (sequence 1), then numbered
increments, each of which applies to the one before. The agent sends `TaskReports` and `Heartbeat`s; the latter are answered
with a `Renewal`. Tasks that are not in a complete set are to be removed from the node. Secrets travel opened and stay in the
agent's memory.
"""

from __future__ import annotations

from stackd.api.agent.volumes import VolumeReport, VolumeRequest
from stackd.api.control.swarm_migration import SwarmRequest, SwarmView
from stackd.base.ids import BlobDigest, NodeId, RevisionId, ServiceId, SpecDigest, TaskId
from stackd.base.records import Pairs, Record
from stackd.base.time import Duration, Instant
from stackd.engine.state.policy import EVERYTHING
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.taskstate import TaskState
from stackd.engine.state.values import Attachment, NodeCertificate, NodeDescription, NodeTrouble, PushedImage
from stackd.images.logins import RegistryLogin
from stackd.ingress.desired_state import NodeEntry
from stackd.net.desired_state import NetworkSight, NodeNetworks
from stackd.net.routing_mesh.desired_state import NodeEntrances
from stackd.spec.stack import GenericResource, NetworkSpec, Port, TaskSpec


class Assignment(Record):
    """A task as its node sees it. `status` is the manager's last knowledge: an agent that knows better keeps its own.
    `service_labels` are for templates; `generic` are the generic resources that the task was given on its node,
    `ports` the service's lasting numbers for what it publishes without one, if the task may have them. `allowed` is what it
    may ask of the host (`engine.policy`). `attachments` are its addresses on networks of the cluster."""

    id: TaskId
    service_id: ServiceId
    stack: str
    service: str
    slot: int
    node_id: NodeId
    spec_digest: SpecDigest
    desired: TaskState
    status: TaskStatus
    revision: RevisionId = RevisionId("")
    service_labels: Pairs = ()
    generic: tuple[GenericResource, ...] = ()
    ports: tuple[Port, ...] = ()
    allowed: tuple[str, ...] = EVERYTHING
    attachments: tuple[Attachment, ...] = ()

    @property
    def name(self) -> str:
        """`shop_web.3.<id>`, for a global task `shop_web.<node>.<id>` (semantics 1.1)."""
        return f"{self.service}.{self.slot or self.node_id}.{self.id}"


class SpecContent(Record):
    digest: SpecDigest
    spec: TaskSpec


class FileContent(Record):
    """A config's or an opened secret's content."""

    digest: BlobDigest
    data: bytes
    secret: bool = False

    def __repr__(self) -> str:
        return f"FileContent(digest={self.digest!r}, secret={self.secret}, data=<{len(self.data)} bytes>)"


class Hello(Record, tag="hello"):
    """`certificate` is the one that the node uses, None if it has none; `trouble` is what keeps it from its work, `remark`
    what people should know of it though it works, `at` the time by its clock (so also below)."""

    node_id: NodeId
    description: NodeDescription
    version: str
    certificate: NodeCertificate | None = None
    trouble: NodeTrouble | None = None
    remark: str = ""
    at: Instant = Instant(0)


class TaskReports(Record, tag="reports"):
    statuses: tuple[TaskStatus, ...]


class Heartbeat(Record, tag="heartbeat"):
    """Also carries the node's description and its certificate when they have changed. The manager answers with its
    `number`."""

    description: NodeDescription | None = None
    number: int = 0
    certificate: NodeCertificate | None = None
    trouble: NodeTrouble | None = None
    remark: str = ""
    at: Instant = Instant(0)


class Assignments(Record, tag="assignments"):
    """`complete`: all there is; else changes on top of the message before. `specs`, `files` and `networks` are sent once,
    ahead of the first task that needs them; `dropped` and `dropped_networks` name those that no task on the node needs any
    more. `logins`: all of the cluster's that tasks on the node pull with, None if these are the same as before.
    So also `images`, those that the cluster has itself."""

    sequence: int
    complete: bool
    tasks: tuple[Assignment, ...] = ()
    removed: tuple[TaskId, ...] = ()
    specs: tuple[SpecContent, ...] = ()
    files: tuple[FileContent, ...] = ()
    dropped: tuple[str, ...] = ()
    networks: tuple[NetworkSpec, ...] = ()
    dropped_networks: tuple[str, ...] = ()
    logins: tuple[RegistryLogin, ...] | None = None
    images: tuple[PushedImage, ...] | None = None


class Standing(Record, tag="standing"):
    """How a node stands in the cluster: where managers serve nodes (what it remembers for the next start), the roots that it
    shall trust from now on (b"": the cluster has no certificates), and whether it needs another certificate. Then it asks for
    one (`Renew`) at a random moment within `renew_within_ns`, so that not all come at once; None: it doesn't."""

    managers: tuple[str, ...] = ()
    roots: bytes = b""
    renew_within_ns: Duration | None = None


class Welcome(Record, tag="welcome"):
    """The session is open; heartbeats are expected at this period. An agent that has not been heard for `lease_ns`, by its
    own clock, stops the tasks that are to be fenced (0: never). `standing` is sent again when it changes."""

    session: str
    heartbeat_ns: Duration
    lease_ns: Duration = Duration(0)
    standing: Standing = Standing()


class Renewal(Record, tag="renewal"):
    """The heartbeat with this number has arrived. An agent's lease runs from when it sent the last one that was answered."""

    number: int


class Goodbye(Record, tag="goodbye"):
    """The session is over: connect again (to `leader`, if named). `code` is that of the error behind it."""

    reason: str
    leader: str = ""
    code: str = ""


LOG_WINDOW = 512
"""Lines of one log stream that may be under way ahead of their reader. A `LogRequest` grants this many, and one with
`more` for a stream that is open grants that many again: a reader that stops pauses its stream and nothing else."""


class LogRequest(Record, tag="log-request"):
    """Stream a task's log to the manager; `tail` -1 is everything. `request` numbers the stream. `blocks`: the manager takes
    `LogBlock`s; one that doesn't say so gets a `LogChunk` for each line."""

    request: int
    task_id: TaskId
    follow: bool = False
    tail: int = -1
    since_ns: int = 0
    cancel: bool = False
    more: int = 0
    blocks: bool = False


class LogLine(Record):
    """One line of output without its newline; `at` is when it was written, `stream` is stdout or stderr."""

    at: Instant
    stream: str
    line: bytes


class LogBlock(Record, tag="log-block"):
    """Lines of a task's log that were there already, or came together."""

    request: int
    lines: tuple[LogLine, ...]


class LogChunk(Record, tag="log-chunk"):
    """A line (without its newline) of a task's log; `end` closes the stream, with `error` if it broke."""

    request: int
    at_ns: int = 0
    stream: str = "stdout"
    line: bytes = b""
    end: bool = False
    error: str = ""


REMOVES_VOLUMES = "removes-volumes"
"""The word among a node's features that says that its agent knows `RemoveVolumes`."""


class RemoveVolumes(Record, tag="remove-volumes"):
    """Delete these volumes, which no task uses. Only for agents that know it."""

    names: tuple[str, ...]


class VolumesRemoved(Record, tag="volumes-removed"):
    """They are gone, or weren't there."""

    names: tuple[str, ...]


KNOWS_NETWORKS = "cluster-networks"
"""The word among a node's features that says that its agent knows `NodeNetworks`. It hears of a network before it gets tasks
there."""

SPANS_NETWORKS = "networks-span-nodes"
"""The word among a node's features that says that its networks lead to other nodes that say so, too."""

ENCRYPTS = "network:encrypted"
"""The word among a node's features that says that it can encrypt what its networks send to other nodes. Its public key is in
another one (`engine.state.nodekeys`)."""

LEADS_PORTS_ON = "ports-span-nodes"
"""The word among a node's features that says that it answers the published ports of the whole cluster, and that its agent knows
`NodeEntrances`."""


TAKES_NAMES = "takes-names"
"""The word among a node's features that says that it can be an entry node, and that its agent knows `NodeEntry`."""

TAKES_NO_NAMES = "it takes no requests for host names"
"""How an entry node begins to say what keeps it from its work."""


class Settle(Record, tag="settle"):
    """Say it when all that was said of networks and published ports before this is so. Only for agents that hear of them in the
    whole cluster."""

    number: int


class Settled(Record, tag="settled"):
    """It is so."""

    number: int


class NetworkQuestion(Record, tag="network-question"):
    """How are the networks of the node?"""

    request: int


class NetworkReport(Record, tag="network-report"):
    """So they are."""

    request: int
    networks: tuple[NetworkSight, ...]


RUNS_COMMANDS = "runs-commands"
"""The word among a node's features that says that its agent knows `CommandRequest`."""

OPENS_TASKS = "opens-tasks"
"""The word among a node's features that says that its agent knows `request` and `detached` of a `CommandRequest`."""

COMMAND_WINDOW = 256 * 1024
"""Bytes of a command's output, and of its input, that may be under way ahead of whoever reads them."""


class CommandRequest(Record, tag="command"):
    """Run a command beside a task. `user` and `working_dir` "" are the task's own; `rows` and `columns` are the size of the
    `terminal`, if it gets one. A `detached` one goes on when nobody wants it any more. In place of a command there may be a
    `request` (`api.agent.task_request`): its output is the answer."""

    task_id: TaskId
    argv: tuple[str, ...]
    number: int = 0
    env: tuple[str, ...] = ()
    user: str = ""
    working_dir: str = ""
    terminal: bool = False
    rows: int = 0
    columns: int = 0
    detached: bool = False
    request: str = ""

    def __repr__(self) -> str:
        return f"CommandRequest(task_id={self.task_id!r}, argv={self.argv[:1]!r})"


class CommandInput(Record, tag="command-input"):
    """Input for a command, and its `end`; another size of its terminal; `more` bytes of output that it may send; or the end of
    it all."""

    number: int = 0
    data: bytes = b""
    end: bool = False
    rows: int = 0
    columns: int = 0
    more: int = 0
    cancel: bool = False

    def __repr__(self) -> str:
        return f"CommandInput(number={self.number}, data=<{len(self.data)} bytes>)"


class CommandOutput(Record, tag="command-output"):
    """What a command writes, or how much of its input it has `taken`. The last one `is_over`: with its exit code, None if it
    has none, and why it couldn't run."""

    number: int
    stream: str = ""
    data: bytes = b""
    taken: int = 0
    is_over: bool = False
    exit_code: int | None = None
    error: str = ""


class SwarmQuestion(Record, tag="swarm-question"):
    """A step of a move from a swarm. Only for agents that know it (`MOVES_STACKS`)."""

    request: int
    asked: SwarmRequest


class SwarmAnswer(Record, tag="swarm-answer"):
    """How things are after it, or why it can't be done."""

    request: int
    view: SwarmView = SwarmView()
    code: str = ""
    error: str = ""


FromAgent = (
    Hello
    | TaskReports
    | Heartbeat
    | LogChunk
    | LogBlock
    | VolumesRemoved
    | Settled
    | NetworkReport
    | CommandOutput
    | VolumeReport
    | SwarmAnswer
)
FromManager = (
    Welcome
    | Assignments
    | Goodbye
    | LogRequest
    | Renewal
    | Standing
    | RemoveVolumes
    | NodeNetworks
    | NodeEntrances
    | NodeEntry
    | Settle
    | NetworkQuestion
    | CommandRequest
    | CommandInput
    | VolumeRequest
    | SwarmQuestion
)
