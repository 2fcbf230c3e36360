"""Why a service or a task is as it is: what no other call tells in one place."""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.views import ProblemView, View
from stackd.engine.state.values import UserRole


class WhyRequest(Message, frozen=True, kw_only=True):
    """`name` is a service's, a task's (`shop_web.3`), or an id of either, of a task also the beginning of one."""

    name: str


class NodeVerdictView(View, frozen=True, kw_only=True):
    """What a node says to a task: all its `reasons` to refuse it, () if it would take it, and the `change` after which it
    would, "" if there is none."""

    node: str
    reasons: tuple[str, ...]
    change: str = ""


class WaitingView(View, frozen=True, kw_only=True):
    """A task that has no node, and `more` that wait for the same. The first of `nodes` is nearest to taking it, and `nearest`
    says what has to be done for that."""

    task: str
    why: str
    since: str | None
    nodes: tuple[NodeVerdictView, ...]
    nearest: str = ""
    more: int = 0


class StepView(View, frozen=True, kw_only=True):
    """What has become of a slot: `step` is started | restarted | moved | replaced | rolled back | stopped. `before` is the node
    of the task before it, `ended` how that one ended, with its `last_lines`. `revision`, `file` and `line` are the change that
    it came with. `times`: so often in a row, the last one `at`."""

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
    """`sentence` says how things stand. `waiting` are the tasks without a node, `steps` what has happened, the latest first."""

    name: str
    service: str
    health: str
    sentence: str
    problem: ProblemView | None = None
    waiting: tuple[WaitingView, ...] = ()
    steps: tuple[StepView, ...] = ()


WHY = Unary("Control.Why", WhyRequest, WhyView, needs=UserRole.VIEWER)

WHY_METHODS = methods_in(globals())
