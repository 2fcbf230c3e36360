"""Handlers that read the logs of builds from the nodes that keep them (design/builds)."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Callable, Iterable, Iterator, Sequence

from stackd.api.agent.build_logs import BuildAttempt, BuildAttempts, BuildAttemptsRequest, BuildLinesRequest
from stackd.api.agent.messages import BUILD_ATTEMPTS, BUILD_LINES
from stackd.api.control import build_logs as api
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.views import rfc3339
from stackd.base.control_characters import escape_controls
from stackd.base.errors import NotFound, Unavailable
from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build, BuildState
from stackd.engine.state.view import View
from stackd.manager.builds.log_choice import choose_logs, is_for_services, requested_builds
from stackd.manager.core.lookup import node_name
from stackd.manager.dispatcher.session import SessionLookup
from stackd.manager.images.builder_choice import choose_builder, named_builder
from stackd.manager.views.releases.commit_builds import build_view
from stackd.manager.views.sources.builds import is_building

_LOG_ID = re.compile(r"(?P<started_at>[0-9]{1,19})@(?P<node>.+)")


class BuildLogHandlers:
    def __init__(self, view: Callable[[], View], session_of: SessionLookup) -> None:
        self._view = view
        self._session_of = session_of

    @handles(api.BUILD_LOGS)
    async def find(self, request: api.BuildLogsRequest, caller: Caller) -> api.BuildLogList:
        """Ask the stack's builder for its logs. If it lacks one, ask all nodes, because the builder may have changed."""
        view = self._view()
        builds = requested_builds(view, request)
        failed = [build for build in builds if build.state is BuildState.FAILED]
        failures = tuple(build_view(view, source, build) for source, build in _with_sources(view, failed))
        running = {build.key for source, build in _with_sources(view, builds) if is_building(view, source, build)}
        answers = await self._ask(_builders_of(view, builds), request.stack)
        logs = _chosen_logs(view, request, answers)
        explained = running | {log.build for log in logs}
        if not builds or any(build.key not in explained for build in builds):
            others = [node.id for node in view.nodes.values() if node.id not in answers]
            answers |= await self._ask(others, request.stack)
            logs = _chosen_logs(view, request, answers)
        errors = sorted((node_name(view, node), answer.error) for node, answer in answers.items() if answer.error)
        warnings = tuple(f"cannot read the build logs on {node}: {error}" for node, error in errors)
        return api.BuildLogList(items=tuple(logs), failures=failures, is_building=bool(running), warnings=warnings)

    async def _ask(self, nodes: Sequence[NodeId], stack: str) -> dict[NodeId, BuildAttempts]:
        async def ask(node: NodeId) -> BuildAttempts:
            try:
                return await self._session_of(node).queries.ask(BUILD_ATTEMPTS, BuildAttemptsRequest(stack=stack))
            except Unavailable as error:
                return BuildAttempts(error=error.message)

        return dict(zip(nodes, await asyncio.gather(*map(ask, nodes)), strict=True))

    @handles(api.READ_BUILD_LOG)
    async def read(self, request: api.BuildLogPageRequest, caller: Caller) -> api.BuildLogPage:
        found = _LOG_ID.fullmatch(request.id)
        if found is None or request.first_line < 0:
            raise NotFound("build.log.missing", f"cannot read the build log of {request.stack}: its ID or line is invalid")
        asked = BuildLinesRequest(
            stack=request.stack, started_at=Instant(int(found["started_at"])), first_line=request.first_line
        )
        page = await self._session_of(NodeId(found["node"])).queries.ask(BUILD_LINES, asked)
        if page.error:
            raise NotFound("build.log.missing", f"cannot read the build log of {request.stack}: {page.error}")
        return api.BuildLogPage(
            lines=tuple(api.BuildLogLineView(at=rfc3339(line.at), line=escape_controls(line.text)) for line in page.lines),
            omitted=page.omitted,
            next_line=request.first_line + page.omitted + len(page.lines),
            is_complete=page.is_complete,
        )


def _with_sources(view: View, builds: Iterable[Build]) -> Iterator[tuple[Source, Build]]:
    for build in builds:
        if (source := view.sources.get(build.source)) is not None:
            yield source, build


def _builders_of(view: View, builds: Iterable[Build]) -> list[NodeId]:
    nodes = set()
    for source, build in _with_sources(view, builds):
        nodes.add(choose_builder(view, source, build).node or named_builder(view, source))
        if build.placement is not None:
            nodes.update(lack.node for lack in build.placement.lacks)
    return sorted(filter(None, nodes))


def _chosen_logs(view: View, request: api.BuildLogsRequest, answers: dict[NodeId, BuildAttempts]) -> list[api.BuildLogView]:
    logs = []
    for node, answer in answers.items():
        logs += [_log_view(view, node, attempt) for attempt in answer.items if is_for_services(request, attempt.label.services)]
    return choose_logs(view, request, sorted(logs, key=lambda log: log.started_at or ""))


def _log_view(view: View, node: NodeId, attempt: BuildAttempt) -> api.BuildLogView:
    label = attempt.label
    return api.BuildLogView(
        id=f"{attempt.started_at}@{node}",
        build=label.build,
        services=", ".join(f"{label.stack}_{service}" for service in label.services),
        commit=label.commit,
        node=node_name(view, node),
        started_at=rfc3339(attempt.started_at),
        state=attempt.state.value,
    )
