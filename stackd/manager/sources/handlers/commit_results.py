"""The handlers for `stackd sync --commit` and `--retry`. Git is searched only for a commit without a result.

See design/sources.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Set
from typing import NamedTuple

from msgspec.structs import replace

from stackd.api.control.commits import COMMIT_RESULT, RETRY_COMMIT, CommitResultRequest, CommitResultView, CommitState, Retried
from stackd.api.control.revisions import RemainsView
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.views import WarningView
from stackd.base.errors import NotFound, Refused
from stackd.base.refs import follows_tags
from stackd.base.waiting import RESUMPTION, sync_retry_command
from stackd.engine.admit.inputs import FreeStacks, RequestBuilds
from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import BuildState
from stackd.engine.state.releases.holds import holds_of, pauses_as_a_whole
from stackd.engine.state.sources.builds import awaited_builds
from stackd.engine.state.sources.progress import stacks_of_source
from stackd.engine.state.sources.promotion import revisions_of
from stackd.engine.state.values import SourceKind
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.gitops.snapshot import SourceSnapshot
from stackd.gitops.sources.ancestry import Inheritance, descends_from, differing_stacks, inheritance_of
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.retries import failed_services, retry_stacks
from stackd.manager.sources.builds.bypassed_bases import bypass_warnings
from stackd.manager.sources.commit import deployable_part
from stackd.manager.sources.handlers.retries import check_windows_open, stacks_to_retry
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.views.releases.ending import ending_of
from stackd.manager.views.releases.leftovers import remains_of
from stackd.manager.views.releases.notices import kill_warnings
from stackd.manager.views.releases.rejected_values import rejected_value_warnings
from stackd.manager.views.releases.results import changed_stacks, stacks_changed_elsewhere
from stackd.manager.views.services.closed_ports import released_port_warnings
from stackd.manager.views.sources.commits import (
    UNSUCCESSFUL,
    Focus,
    commit_result,
    current_commits,
    newest_commit,
    source_chain,
)
from stackd.manager.views.sources.costs import new_warnings_of
from stackd.manager.views.sources.new_needs import new_need_warnings
from stackd.manager.views.volumes.shared_files import released_file_warnings

LastSnapshot = Callable[[str], SourceSnapshot | None]
"""Returns what the last poll of a source has read."""

SEARCHES_KEPT = 100
"""Number of searches in git that are remembered, because each waiting client repeats its request."""


class _Search(NamedTuple):
    """A commit's full ID ("" if the branch lacks it), the stacks in which it differs from its parent, and what has become of
    them in each current commit that descends from it.
    """

    commit: str
    changed: frozenset[str]
    descendants: dict[str, Inheritance]


class CommitHandlers:
    """RPC handlers that report the result of one commit, and try it again."""

    def __init__(self, writer: Writer, planner: SourcePlanner) -> None:
        self._writer = writer
        self._planner = planner
        self._searches: dict[tuple[Source, str, tuple[str, ...]], _Search] = {}

    @handles(COMMIT_RESULT)
    async def commit_result(self, request: CommitResultRequest, caller: Caller) -> CommitResultView:
        view = self._writer.view
        source = find_source(view, request.source)
        if request.commit and source.kind is not SourceKind.GIT:
            message = f"source {source.name} is a directory, which has no commits"
            raise Refused("source.git.needed", message, hint="omit --commit")
        asked = focus_of(view, source, request.stacks, caller.limit)
        result = await self._find(source, request, asked)
        visible = [stack for stack in result.stacks or () if caller.limit is None or caller.limit.covers(stack)]
        warnings = [
            *rejected_value_warnings(self._writer.view, visible, result.included_in or result.commit),
            *released_port_warnings(self._writer.view, visible, result.included_in or result.commit),
            *kill_warnings(self._writer.view, visible, result.included_in or result.commit, self._writer.now),
            *released_file_warnings(self._writer.view, visible, result.included_in or result.commit),
            *new_need_warnings(self._writer.view, source.name, result.included_in or result.commit, caller.limit),
            *_new_warnings(self._writer.view, source, result, caller.limit),
        ]
        bypassed = bypass_warnings(self._writer.view, source.name, result.included_in or result.commit, visible)
        result = replace(result, warnings=(*warnings, *bypassed), remains=_remains(self._writer.view, result, caller))
        if caller.limit is None:
            return result
        access = LimitedAccess(self._writer.view, caller.limit)  # the upstream's stacks may be outside the limit
        if not caller.limit.covers(result.failed_stack):
            result = replace(result, failed_stack="", failed_source="")
        if result.build is not None and not caller.limit.covers(result.build.stack):
            result = replace(result, build=None)
        evidence = tuple(one for one in result.evidence if access.owns_name(one.task))
        return replace(
            result,
            evidence=evidence,
            removed=tuple(removal for removal in result.removed if caller.limit.covers(removal.stack)),
            services=tuple(filter(access.owns_service, result.services)),
            service_results=tuple(service for service in result.service_results if caller.limit.covers(service.stack)),
        )

    @handles(RETRY_COMMIT)
    async def retry(self, request: CommitResultRequest, caller: Caller) -> Retried:
        """End the holds of a commit's stacks, so that a sync takes them through the gates, and resume what has failed."""
        commit = (await self.commit_result(request, caller)).commit
        view = self._writer.view
        source = find_source(view, request.source)
        status = view.source_statuses.get(source.name)
        seen = status.seen if status is not None else ""
        settings = (await self._read(source, seen)).settings
        source = find_source(view, request.source)  # it may have changed during the read
        if source.suspension is not None:
            message = f"cannot retry: {source.suspension.describe(source.name)}"
            raise Refused("source.suspended", message, hint=f"run `stackd source resume {source.name}`")
        if not request.commit:
            commit = seen  # a newer one may still be on trial in another source
        if pauses_as_a_whole(source) and commit == seen:
            return await self._retry_whole(source, request, caller)
        stacks = stacks_to_retry(view, source, commit, request.stacks)
        if caller.limit is not None:
            stacks = set(filter(caller.limit.covers, stacks))
        holds = [hold for hold in holds_of(view, source) if hold.stack in stacks]
        still_deployed = stacks - {hold.stack for hold in holds if not hold.fallbacks}
        failing = {service.stack for service in failed_services(view, still_deployed, even_if_started=True)}
        check_windows_open(view, settings, failing, self._writer.now)
        freed = tuple(hold.stack for hold in holds)
        if freed:
            await self._writer.execute(FreeStacks(source=source.name, stacks=freed, principal=caller.principal))
        await retry_stacks(self._writer, failing, caller.principal, even_if_started=True)
        unbuilt = sorted(stacks & {build.stack for build in awaited_builds(view, source) if build.state is BuildState.FAILED})
        if unbuilt:
            await self._writer.execute(RequestBuilds(source=source.name, stacks=tuple(unbuilt), principal=caller.principal))
        later_commit = seen if freed and seen != commit else ""
        return Retried(stacks=tuple(sorted({*freed, *failing, *unbuilt})), later_commit=later_commit)

    async def _retry_whole(self, source: Source, request: CommitResultRequest, caller: Caller) -> Retried:
        """Retry a commit whose rollback can't be divided by stack."""
        if focus_of(self._writer.view, source, request.stacks, caller.limit).stacks:
            message = f"cannot retry single stacks: source {source.name} was rolled back as a whole"
            raise Refused("source.waits", message, hint=f"to retry all, run `{sync_retry_command(source.name)}`")
        await self._writer.execute(FreeStacks(source=source.name, stacks=(), principal=caller.principal))
        return Retried(stacks=tuple(sorted(stacks_of_source(self._writer.view, source.name))))

    async def _find(self, source: Source, request: CommitResultRequest, asked: Focus) -> CommitResultView:
        view = self._writer.view
        current = current_commits(view, source)

        def focus_on(changed: Set[str]) -> Focus:
            """Narrow a limited user's stacks to those that the commit changed, if there are any."""
            is_fixed = request.stacks or not request.commit
            return asked if is_fixed else asked._replace(stacks=asked.stacks & changed or asked.stacks)

        def own_result(commit: str) -> CommitResultView:
            return self._result(source, commit, focus_on(changed_stacks(self._writer.view, source, commit)))

        if not (prefix := request.commit or request.newest or newest_commit(view, source)):
            return self._not_polled(source, own_result(""))
        known = _expand(prefix, {*current, *(row.label for row in revisions_of(view, source.name))})
        own = own_result(known or prefix)
        if own.state is not CommitState.SUPERSEDED or source.kind is not SourceKind.GIT:
            return own
        search = await self._search(source, own.commit, current)
        if not (search.commit or known):
            raise _unknown_commit(self._writer.view, source, prefix)
        own = own_result(search.commit or known)
        if own.state is not CommitState.SUPERSEDED:
            return own
        if current != current_commits(self._writer.view, source) or not (known or search.descendants):
            return self._not_polled(source, own)
        changed = search.changed | changed_stacks(self._writer.view, source, own.commit)
        if not changed:
            changed = frozenset(stacks_changed_elsewhere(self._writer.view, source, own.commit))
        focus = focus_on(changed) if asked.stacks else Focus(changed, is_inherited=True)
        carried = self._result(source, own.commit, focus)  # the source may have forgotten which stacks the commit changed
        if carried.included_in and carried.state is not CommitState.SUPERSEDED:
            return carried
        return self._of_descendants(source, own, search, focus)

    def _of_descendants(self, source: Source, own: CommitResultView, search: _Search, focus: Focus) -> CommitResultView:
        """Return the state of the first descendant that has the commit's changes, and has converged or still may.

        A descendant's failure is the commit's only if it has added nothing to the commit's stacks.
        """
        failure = None
        for later, inheritance in search.descendants.items():
            has_changes = inheritance.keeps(focus.stacks)
            result = self._result(source, later, focus._replace(removed=inheritance.removed))
            if has_changes and result.state not in (*UNSUCCESSFUL, CommitState.SUPERSEDED):
                return replace(result, commit=own.commit, included_in=later)
            is_same = has_changes and bool(focus.stacks) and focus.stacks <= inheritance.untouched
            if is_same and result.state in (CommitState.FAILED, CommitState.ROLLED_BACK):
                failure = replace(result, commit=own.commit, included_in=later)
            why = f"did not converge: {result.message}" if has_changes else "has undone or replaced its changes"
            own = replace(
                own, message=f"superseded by {later[:12]}, which {why}", evidence=result.evidence if has_changes else ()
            )
        return failure or own

    def _not_polled(self, source: Source, own: CommitResultView) -> CommitResultView:
        for one in source_chain(self._writer.view, source):
            if one.suspension is not None:
                return self._with_state(own, CommitState.BLOCKED, RESUMPTION.describe("the commit", one.name))
        return self._with_state(own, CommitState.PENDING, "waiting for the next poll")

    def _with_state(self, result: CommitResultView, state: CommitState, message: str) -> CommitResultView:
        return replace(result, state=state, message=message, ending=ending_of(self._writer.view, state, (), ()))

    async def _search(self, source: Source, prefix: str, current: tuple[str, ...]) -> _Search:
        if (known := self._searches.get((source, prefix, current))) is not None:
            return known
        graph = await self._planner.previews.graph(source_chain(self._writer.view, source)[-1])
        if not (commit := _expand(prefix, set(graph))):
            return _Search("", frozenset(), {})
        changed, descendants = frozenset[str](), {}
        if later := [one for one in current if one != commit and descends_from(graph, one, commit)]:
            parent = await self._read(source, graph[commit][0]) if graph[commit] else SourceSnapshot("")
            own = await self._read(source, commit)
            changed = differing_stacks(parent, own)
            descendants = {one: inheritance_of(parent, own, await self._read(source, one)) for one in later}
        if len(self._searches) >= SEARCHES_KEPT:
            self._searches.clear()
        return self._searches.setdefault((source, prefix, current), _Search(commit, changed, descendants))

    async def _read(self, source: Source, commit: str) -> SourceSnapshot:
        snapshot = (await self._planner.previews.read(source, "", commit)).snapshot
        return deployable_part(self._writer.view, source.name, snapshot)

    def _result(self, source: Source, commit: str, focus: Focus) -> CommitResultView:
        return commit_result(self._writer.view, source, commit, self._writer.deadline_time(), focus)


def find_source(view: View, name: str) -> Source:
    if (source := view.sources.get(name)) is None:
        raise NotFound("source.not_found", f'there is no source "{name}"', hint="run `stackd source ls` to list sources")
    return source


def focus_of(view: View, source: Source, named: Iterable[str], limit: StackLimit | None) -> Focus:
    """Return the stacks that a request is about: the `named` ones, or else a limited user's part of a shared source."""
    if limit is None or LimitedAccess(view, limit).owns_source(source.name):
        return Focus(frozenset(named))
    return Focus(frozenset(named) or frozenset(filter(limit.covers, stacks_of_source(view, source.name))), hides_others=True)


def _unknown_commit(view: View, source: Source, commit: str) -> NotFound:
    ref = source_chain(view, source)[-1].ref
    if follows_tags(ref):
        message = f"commit {commit} is not among the recent commits of the highest tag that source {source.name} follows"
        return NotFound("source.commit.unknown", message, hint=f'give it a higher tag that matches "{ref}", and push the tag')
    message = f"commit {commit} is not among the recent commits of the branch that source {source.name} follows"
    return NotFound("source.commit.unknown", message, hint="push the commit to that branch with `git push`")


def _expand(prefix: str, commits: set[str]) -> str:
    found = [one for one in commits if one.startswith(prefix)]
    if len(found) > 1:
        raise NotFound("source.commit.unknown", f'several commits start with "{prefix}"', hint="use the full commit ID")
    return found[0] if found else ""


def _new_warnings(view: View, source: Source, result: CommitResultView, limit: StackLimit | None) -> Iterator[WarningView]:
    """Yield the warnings about its files that a commit has brought, as far as a user with this limit may see them."""
    sees_all = limit is None or LimitedAccess(view, limit).owns_source(source.name)
    for commit in filter(None, (result.commit, result.included_in)):
        for warning in new_warnings_of(view, source.name, commit):
            if sees_all or (limit is not None and warning.stack and limit.covers(warning.stack)):
                yield WarningView(message=warning.message, hint="")


def _remains(view: View, result: CommitResultView, caller: Caller) -> tuple[RemainsView, ...]:
    """Return what is left of a failed commit in the stacks that the caller may see."""
    if result.state not in (CommitState.FAILED, CommitState.ROLLED_BACK):
        return ()
    stacks = sorted({*(result.stacks or ()), result.failed_stack})
    found = (remains_of(view, stack) for stack in stacks if caller.limit is None or caller.limit.covers(stack))
    return tuple(filter(None, found))
