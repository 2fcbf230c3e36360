"""Handlers that check the builders of sources, and return the output of their builds."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator

from stackd.api.agent.builds import BuildRequest, CheckBuilder
from stackd.api.agent.messages import BUILD_STEP
from stackd.api.control import builders as api
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.views import WaitView, rfc3339
from stackd.base.errors import Refused, StackdError
from stackd.base.waiting import build_log_command
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build, BuildState
from stackd.engine.state.sources.builds import builds_of
from stackd.engine.state.sources.previews import is_selected
from stackd.engine.state.values import Availability, Role, WaitReason
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import node_argument
from stackd.manager.builds.progress import BuildProgress
from stackd.manager.core.lookup import find_builder
from stackd.manager.dispatcher.session import SessionLookup
from stackd.manager.images.builder_choice import named_builder, source_builder
from stackd.manager.sources.handlers.commit_results import find_source
from stackd.manager.views.releases.revisions import evidence_view
from stackd.manager.views.sources.builds import build_evidence
from stackd.manager.views.stacks.listing import source_waits_view

CHECK_SECONDS = 8.0


class BuilderHandlers:
    def __init__(
        self,
        view: Callable[[], View],
        session_of: SessionLookup,
        progress: BuildProgress,
        sources_in_grace: Callable[[], list[str]] = list,
    ) -> None:
        self._view = view
        self._session_of = session_of
        self._progress = progress
        self._sources_in_grace = sources_in_grace

    @handles(api.BUILD_OUTPUT)
    async def output(self, request: api.BuildOutputRequest, caller: Caller) -> api.BuildOutput:
        build = self._view().builds.get(request.build)
        log = self._progress.find(request.build)
        if build is None or log is None or build.stack != request.stack:
            return api.BuildOutput(run=request.run, next_line=request.first_line)
        return api.BuildOutput(lines=log.lines_from(request.run, request.first_line), run=log.run, next_line=log.next_line)

    @handles(api.SOURCE_WAITS)
    async def source_waits(self, request: api.SourceWaitsRequest, caller: Caller) -> api.SourceWaits:
        view = self._view()
        names = self._sources_in_grace() if request.in_grace else request.sources
        if request.awaits_stacks:
            names = [status.name for status in view.source_statuses.values() if any(wait.other for wait in status.waits)]
        sources = filter(None, map(view.sources.get, dict.fromkeys(names)))
        return api.SourceWaits(items=tuple(self._progress.add_to_source(source_waits_view(view, source)) for source in sources))

    @handles(api.HOTFIX_BUILDS)
    async def hotfix_builds(self, request: api.HotfixBuildsRequest, caller: Caller) -> api.HotfixBuilds:
        """Say how far a hotfix's builds are. Raises StackdError if they will never end."""
        view = self._view()
        source = find_source(view, request.source)
        if source.suspension is not None:
            message = source.suspension.describe(source.name)
            raise Refused("source.suspended", message, hint=f"run `stackd source resume {source.name}`")
        builds = [build for build in builds_of(view, source.name) if build.hotfix == request.commit]
        if not builds:
            message = f"cannot deploy the hotfix {request.commit[:12]}: another hotfix has replaced it"
            raise Refused("build.unwanted", message, hint="run `stackd events` to see whose it is")
        wanted = [build for build in builds if build.state is BuildState.WANTED]
        failed = [build for build in builds if build.stops_stack]
        return api.HotfixBuilds(
            waits=tuple(map(self._wait_view, wanted)),
            failures=tuple(evidence_view(view, build_evidence(build)) for build in failed),
            log_command=build_log_command(failed[0].stack, request.commit) if failed else "",
        )

    def _wait_view(self, build: Build) -> WaitView:
        return WaitView(
            stack=build.stack,
            reason=WaitReason.BUILD.value,
            since=rfc3339(build.requested_at),
            until=None,
            message=build.subject,
            build=build.key,
            build_state=build.state.value,
            progress=self._progress.describe(build.key),
        )

    @handles(api.CHECK_BUILDERS)
    async def check(self, request: api.CheckBuildersRequest, caller: Caller) -> api.BuilderFindings:
        view = self._view()
        sources = [source for source in view.sources.values() if is_selected(view, source.name, request.source)]
        automatic = [source for source in sources if source.auto_builder]
        named = {source.builder for source in sources if source.builder and not source.auto_builder}
        chosen = {node_argument(view, node) for source in automatic if (node := source_builder(view, source).node)}
        warnings = [
            warning for source in automatic for warning in _choice_warnings(view, source, is_saved=bool(request.source))
        ]
        checks = (self._check(name, is_named=name in named) for name in sorted(named | chosen))
        return api.BuilderFindings(items=(*warnings, *await asyncio.gather(*checks)))

    async def _check(self, name: str, *, is_named: bool) -> api.BuilderFindingView:
        try:
            node = find_builder(self._view(), name)
            request = BuildRequest(build="", step=CheckBuilder())
            report = await self._session_of(node).queries.ask(BUILD_STEP, request, CHECK_SECONDS)
        except StackdError as error:
            hint = "builds wait for it; run `stackd node ls` to see the nodes"
            return api.BuilderFindingView(message=f"cannot reach the builder {name}: {error.message}", hint=hint)
        if report.error:
            hint = report.hint or "see the log of that node's daemon"
            return api.BuilderFindingView(message=f"the builder {name} cannot build: {report.error}", hint=hint)
        found = self._view().nodes.get(node)
        if found is not None and found.availability is Availability.DRAIN:
            return api.BuilderFindingView(message=f"the builder {name} can build, and runs no tasks")
        if len(self._view().nodes) == 1 or not is_named:  # a drain would only move an automatic builder
            return api.BuilderFindingView(message=f"the builder {name} can build")
        message = (
            f"builds on {name} have no hard limit for memory or disk space: stackd stops a build when either runs low, "
            "but one that takes them very fast can harm the tasks there"
        )
        hint = "to rule that out, build on a node without tasks: `stackd node update --availability drain NODE`"
        return api.BuilderFindingView(message=message, hint=hint)


def _choice_warnings(view: View, source: Source, *, is_saved: bool) -> Iterator[api.BuilderFindingView]:
    """Yield a warning if an automatic builder finds no node, or if the source `is_saved` with one that it can't use."""
    choice = source_builder(view, source)
    if choice.obstacle:
        yield api.BuilderFindingView(message=f"the builds of source {source.name} wait: {choice.obstacle}", hint=choice.remedy)
    named = view.nodes.get(named_builder(view, source))
    if is_saved and source.builder and (named is None or named.role is not Role.MANAGER):
        message = f"the automatic builder of source {source.name} doesn't use {source.builder}, which is not a manager"
        hint = f"to forget that node, run `stackd source update {source.name} --no-builder --auto-builder`"
        yield api.BuilderFindingView(message=message, hint=hint)
