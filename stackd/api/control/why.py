"""The Control service method behind `stackd why`, which explains the state of a service or task."""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import NAMED_SERVICE
from stackd.api.views import ProblemView, View
from stackd.engine.state.values import UserRole


class WhyRequest(Message, frozen=True, kw_only=True):
    """Request to explain a service or task. `name` is a service name, a task name (`shop_web.3`), the ID of either, or a task
    ID prefix.
    """

    name: str
    masked: bool = False
    """Hides the private values in excerpts of logs, for the dashboard."""


class NodeVerdictView(View, frozen=True, kw_only=True):
    """The scheduler's verdict on one node for a task: all `reasons` why the task can't run there (empty if it can), and the
    `change` that would let it run ("" if there is none).
    """

    node: str
    reasons: tuple[str, ...]
    change: str = ""


class WaitingView(View, frozen=True, kw_only=True):
    """A task that the scheduler can't place on any node, and the number of others (`more`) waiting for the same reason. `nodes`
    says why each node was rejected, starting with the one closest to fitting, and `nearest` says what change would make that
    one fit.
    """

    task: str
    why: str
    since: str | None
    nodes: tuple[NodeVerdictView, ...]
    nearest: str = ""
    more: int = 0


class StepView(View, frozen=True, kw_only=True):
    """One event in the history of a replica slot. `step` is started | restarted | moved | replaced | rolled back | stopped,
    or created for a first task that has not run.

    `before` is the node of the previous task, `ended` is how that task ended, and `last_lines` is the end of its log.
    `revision`, `file` and `line` identify the change that caused the step. `times` counts consecutive repeats, the last of
    which was `at`.
    """

    at: str | None
    task: str
    step: str
    why: str
    node: str = ""
    before: str = ""
    ended: str = ""
    last_lines: tuple[str, ...] = ()
    revision: str = ""
    file: str = ""
    line: int = 0
    times: int = 1


class WhyView(View, frozen=True, kw_only=True):
    """The explanation of a service or task. `sentence` summarizes its state, `waiting` lists the unscheduled tasks, and `steps`
    is the history, newest first. `warnings` are problems that don't keep the service from converging.
    """

    name: str
    service: str
    health: str
    sentence: str
    problem: ProblemView | None = None
    waiting: tuple[WaitingView, ...] = ()
    steps: tuple[StepView, ...] = ()
    warnings: tuple[ProblemView, ...] = ()


WHY = Unary("Control.Why", WhyRequest, WhyView, needs=UserRole.VIEWER, scope=NAMED_SERVICE)

WHY_METHODS = methods_in(globals())
