"""The Control service methods about the builders of sources: whether they can build, and what a build prints."""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import Scope, Targets
from stackd.api.views import View
from stackd.engine.state.values import UserRole


class CheckBuildersRequest(Message, frozen=True, kw_only=True):
    """Request to check the builder of a source, or those of all sources if it is ""."""

    source: str = ""


class BuilderFindingView(View, frozen=True, kw_only=True):
    """The result of checking a builder. There is a `hint` unless all is well."""

    message: str
    hint: str = ""


class BuilderFindings(Message, frozen=True, kw_only=True):
    items: tuple[BuilderFindingView, ...] = ()


class BuildOutputRequest(Message, frozen=True, kw_only=True):
    """Request for the output of the `build` of a stack. `run` and `first_line` come from the previous response."""

    stack: str
    build: str
    run: str = ""
    first_line: int = 0


class BuildOutput(Message, frozen=True, kw_only=True):
    """New lines of a build. The leader keeps only the last ones, and only of recent builds."""

    lines: tuple[str, ...] = ()
    run: str = ""
    next_line: int = 0


CHECK_BUILDERS = Unary("Control.CheckBuilders", CheckBuildersRequest, BuilderFindings, needs=UserRole.VIEWER)
BUILD_OUTPUT = Unary(
    "Control.BuildOutput",
    BuildOutputRequest,
    BuildOutput,
    needs=UserRole.VIEWER,
    scope=Scope(lambda request: Targets(stacks=(request.stack,))),
)

BUILDER_METHODS = methods_in(globals())
