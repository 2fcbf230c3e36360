"""The handler for `stackd sync --commit`. It reads git only for a commit that has no result of its own (design/046)."""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from stackd.api.control.commits import COMMIT_RESULT, CommitResultRequest, CommitResultView, CommitState
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound, Refused
from stackd.engine.state.model import Source
from stackd.engine.state.promotion import revisions_of
from stackd.engine.state.values import SourceKind
from stackd.gitops.ancestry import descends_from, keeps_changes
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.core.writer import Writer
from stackd.manager.sources.planner import SourcePlanner
from stackd.manager.views.commits import UNSUCCESSFUL, commit_result, current_commits, source_chain

SEARCHES_KEPT = 100
"""Number of searches in git that are remembered, because each waiting client repeats its request."""


class _Search(NamedTuple):
    """A commit's full ID ("" if the branch lacks it), and for each current commit that descends from it, whether that still has
    its changes.
    """

    commit: str
    descendants: dict[str, bool]


class CommitHandlers:
    """RPC handler that reports the result of one commit."""

    def __init__(self, writer: Writer, planner: SourcePlanner) -> None:
        self._writer = writer
        self._planner = planner
        self._searches: dict[tuple[Source, str, tuple[str, ...]], _Search] = {}

    @handles(COMMIT_RESULT)
    async def commit_result(self, request: CommitResultRequest, caller: Caller) -> CommitResultView:
        view, source = self._writer.view, self._git_source(request.source)
        current = current_commits(view, source)
        known = _expand(request.commit, {*current, *(row.label for row in revisions_of(view, source.name))})
        own = self._result(source, known or request.commit)
        if own.state is not CommitState.SUPERSEDED:
            return own
        search = await self._search(source, own.commit, current)
        if not (search.commit or known):
            message = f"commit {request.commit} is not among the recent commits of the branch that source {source.name} follows"
            raise NotFound("source.commit.unknown", message, hint="push the commit, or check the ref with `stackd source ls`")
        own = self._result(source, search.commit or known)
        if own.state is not CommitState.SUPERSEDED:
            return own
        if current != current_commits(self._writer.view, source) or not (known or search.descendants):
            return self._not_polled(source, own)
        return self._of_descendants(source, own, search)

    def _of_descendants(self, source: Source, own: CommitResultView, search: _Search) -> CommitResultView:
        """Return the state of the first descendant that has the commit's changes, and has converged or still may."""
        reason = own.message
        for later, has_changes in search.descendants.items():
            result = self._result(source, later)
            if has_changes and result.state not in (*UNSUCCESSFUL, CommitState.SUPERSEDED):
                return replace(result, commit=own.commit, included_in=later)
            why = f"did not converge: {result.message}" if has_changes else "has undone or replaced its changes"
            reason = f"superseded by {later[:12]}, which {why}"
        return replace(own, message=reason)

    def _not_polled(self, source: Source, own: CommitResultView) -> CommitResultView:
        for one in source_chain(self._writer.view, source):
            if one.suspension is not None:
                return replace(own, state=CommitState.BLOCKED, message=f"source {one.name} is suspended")
        return replace(own, state=CommitState.PENDING, message="waiting for the next poll")

    async def _search(self, source: Source, prefix: str, current: tuple[str, ...]) -> _Search:
        if (known := self._searches.get((source, prefix, current))) is not None:
            return known
        graph = await self._planner.previews.graph(source_chain(self._writer.view, source)[-1])
        if not (commit := _expand(prefix, set(graph))):
            return _Search("", {})
        descendants = {}
        if later := [one for one in current if one != commit and descends_from(graph, one, commit)]:
            parent = await self._read(source, graph[commit][0]) if graph[commit] else SourceSnapshot("")
            own = await self._read(source, commit)
            descendants = {one: keeps_changes(parent, own, await self._read(source, one)) for one in later}
        if len(self._searches) >= SEARCHES_KEPT:
            self._searches.clear()
        return self._searches.setdefault((source, prefix, current), _Search(commit, descendants))

    async def _read(self, source: Source, commit: str) -> SourceSnapshot:
        return (await self._planner.previews.read(source, "", commit)).snapshot

    def _result(self, source: Source, commit: str) -> CommitResultView:
        return commit_result(self._writer.view, source, commit, self._writer.deadline_time())

    def _git_source(self, name: str) -> Source:
        if (source := self._writer.view.sources.get(name)) is None:
            raise NotFound("source.not_found", f'there is no source "{name}"', hint="run `stackd source ls` to list sources")
        if source.kind is not SourceKind.GIT:
            raise Refused("source.git.needed", f"source {name} is a directory, which has no commits", hint="omit --commit")
        return source


def _expand(prefix: str, commits: set[str]) -> str:
    found = [one for one in commits if one.startswith(prefix)]
    if len(found) > 1:
        raise NotFound("source.commit.unknown", f'several commits start with "{prefix}"', hint="use the full commit ID")
    return found[0] if found else ""
