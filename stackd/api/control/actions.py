"""Control service methods that plan an action of the dashboard, and run it as planned."""

from __future__ import annotations

import enum

from stackd.api.control.plans import PLAN_SECONDS, CommandPlan
from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import Scope, Targets
from stackd.engine.state.values import UserRole


class Action(enum.StrEnum):
    SCALE = "scale"
    RESTART = "restart"
    ROLLBACK = "rollback"
    PAUSE = "pause"
    RESUME = "resume"
    RUN = "run"
    STOP = "stop"
    START = "start"
    SYNC = "sync"
    PRUNE = "prune"
    RESUME_SOURCE = "follow"
    ROLLBACK_REVISION = "revision"
    DRAIN = "drain"
    ACTIVATE = "activate"
    ROLLBACK_STACK = "release"
    RETRY = "retry"


class ActionRequest(Message, frozen=True, kw_only=True):
    """An action and its object. A restart, stop or start can name a whole `stack` instead of a `service`. Services are changed
    as with `--override`. To run the action, `plan` must be the digest of its plan. For the rollback of a stack, `revision` is
    the number of a release. `origin` is that of the first plan that the user has seen.
    """

    action: Action
    service: str = ""
    stack: str = ""
    source: str = ""
    revision: str = ""
    node: str = ""
    replicas: int = 0
    plan: str = ""
    origin: str = ""

    @property
    def is_for_stack(self) -> bool:
        return bool(self.stack) and self.action in (Action.RESTART, Action.STOP, Action.START)


def _targets(request: ActionRequest) -> Targets:
    match request.action:
        case Action.SYNC:
            return Targets(sources=(request.source,))
        case Action.PRUNE | Action.RESUME_SOURCE | Action.RETRY | Action.ROLLBACK_REVISION:
            return Targets(refused="prune, resume, retry or roll back a whole source")
        case Action.ROLLBACK_STACK:
            return Targets(stacks=(request.stack,))
        case Action.DRAIN | Action.ACTIVATE:
            return Targets(refused="change a node")
        case _:
            return Targets(stacks=(request.stack,)) if request.is_for_stack else Targets(services=(request.service,))


_SCOPE = Scope(_targets)

PLAN_ACTION = Unary(
    "Control.PlanAction", ActionRequest, CommandPlan, needs=UserRole.DEPLOYER, scope=_SCOPE, timeout_seconds=PLAN_SECONDS
)
RUN_ACTION = Unary(
    "Control.RunAction", ActionRequest, Empty, needs=UserRole.DEPLOYER, scope=_SCOPE, timeout_seconds=PLAN_SECONDS
)

ACTION_METHODS = methods_in(globals())
