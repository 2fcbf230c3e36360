"""The Control service methods about the builders of sources: whether they can build, and what a build prints."""

from __future__ import annotations

from stackd.api.control.revisions import EvidenceView
from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import FILTERED, Scope, Targets
from stackd.api.views import View, WaitView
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


class HotfixBuildsRequest(Message, frozen=True, kw_only=True):
    """Request for the state of the builds that the hotfix from `commit` has asked for."""

    source: str
    commit: str


class HotfixBuilds(Message, frozen=True, kw_only=True):
    """The builds that a hotfix still `waits` for, and the `failures` of others."""

    waits: tuple[WaitView, ...] = ()
    failures: tuple[EvidenceView, ...] = ()
    log_command: str = ""


class SourceWaitsRequest(Message, frozen=True, kw_only=True):
    sources: tuple[str, ...]
    in_grace: bool = False
    """Instead of `sources`, ask for the directories that hold changes back until a grace period ends."""
    awaits_stacks: bool = False
    """Instead of `sources`, ask for those in which a change waits for another stack."""


class SourceWaitsView(View, frozen=True, kw_only=True):
    """The part of a `SourceView` that a command polls while it waits for a build or an image."""

    name: str
    builder: str
    error: str
    error_code: str
    waits: tuple[WaitView, ...]


class SourceWaits(Message, frozen=True, kw_only=True):
    items: tuple[SourceWaitsView, ...] = ()


HOTFIX_IS_BUILDING = "build.hotfix.underway"
"""Code of the refusal of a hotfix whose images the source's builder has been asked for."""

HOTFIX_BUILDS = Unary("Control.HotfixBuilds", HotfixBuildsRequest, HotfixBuilds)
SOURCE_WAITS = Unary("Control.SourceWaits", SourceWaitsRequest, SourceWaits, needs=UserRole.VIEWER, scope=FILTERED)
CHECK_BUILDERS = Unary("Control.CheckBuilders", CheckBuildersRequest, BuilderFindings, needs=UserRole.VIEWER)
BUILD_OUTPUT = Unary(
    "Control.BuildOutput",
    BuildOutputRequest,
    BuildOutput,
    needs=UserRole.VIEWER,
    scope=Scope(lambda request: Targets(stacks=(request.stack,))),
)

BUILDER_METHODS = methods_in(globals())
