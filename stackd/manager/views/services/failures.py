"""Finds the problems that come from one failed release, and makes one of them describe it (design/services). No I/O.

A service that fails for a reason of its own, or on the version that it returned to, keeps a problem of its own.
"""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Sequence

from msgspec.structs import replace

from stackd.api.control.commits import CommitState
from stackd.api.control.revisions import Remaining
from stackd.api.views import ACT, ProblemView, describe_updates, describe_versions
from stackd.base.ids import COMMIT_DIGITS
from stackd.base.waiting import NEW_COMMIT
from stackd.engine.outcome.causes import current_rollback
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.slots.health import ConditionKind
from stackd.engine.state.model import Source
from stackd.engine.state.model.outcomes import CauseKind
from stackd.engine.state.model.releases import Release, StackHold
from stackd.engine.state.releases.history import current_release, releases_of
from stackd.engine.state.releases.holds import holds_of
from stackd.engine.state.view import View
from stackd.manager.views.releases.drift import requested_release
from stackd.manager.views.releases.ending import ending_of
from stackd.manager.views.releases.leftovers import describe_return, remains_of, with_remains
from stackd.manager.views.releases.service_results import releases_in_effect, service_results
from stackd.manager.views.remedies import fix_of_stack
from stackd.manager.views.routes.traffic import SERVER_ERRORS
from stackd.manager.views.services.health import failure_cause
from stackd.manager.views.services.ports import UNSERVED_PORT

_HOLDS = ("held", "stack-held")
SERVICE_FAILURES = frozenset({*ConditionKind, "rolled-back", "unavailable"})
_SYMPTOMS = (SERVER_ERRORS, UNSERVED_PORT, "out-of-memory")


def link_failures(view: View, problems: Sequence[ProblemView]) -> list[ProblemView]:
    """Return the same problems, with `failure` and `is_consequence` set on those that a failed release has caused."""
    origins = _Origins(view)
    related: defaultdict[Release, list[ProblemView]] = defaultdict(list)
    for problem in problems:
        if (release := origins.find(problem)) is not None:
            related[release].append(problem)
    linked: dict[ProblemView, ProblemView] = {}
    for release, candidates in related.items():
        if (main := _main_problem(view, release, candidates)) is None:
            continue
        failure = f"{release.revision}-{zlib.crc32(release.stack.encode()):08x}"  # the owners of other stacks see it too
        for problem in candidates:
            if problem == main:
                linked[problem] = replace(_describe(view, release, main), failure=failure)
            elif _follows_from(view, problem, main):
                linked[problem] = replace(problem, failure=failure, is_consequence=True)
    return [linked.get(problem, problem) for problem in problems]


class _Origins:
    """Traces problems to the releases that may have caused them."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._of_held_stacks: dict[str, Release] = {}
        self._of_held_commits: dict[tuple[str, str], Release] = {}
        for source in view.sources.values():
            self._trace_holds(source.name, holds_of(view, source))

    def _trace_holds(self, source: str, holds: Sequence[StackHold]) -> None:
        """Find the failure behind each hold: the stack's own, or else that of a stack with which it was reverted."""
        for hold in holds:
            for release in releases_of(self._view, hold.stack):
                if release.number == hold.release and release.cause is not None:
                    self._of_held_stacks[hold.stack] = release
                    self._of_held_commits.setdefault((source, hold.commit), release)
        for hold in holds:
            failed = self._of_held_commits.get((source, hold.commit))
            if failed is not None and hold.is_automatic:
                self._of_held_stacks.setdefault(hold.stack, failed)

    def find(self, problem: ProblemView) -> Release | None:
        source = self._view.sources.get(problem.source)
        if problem.kind == "stack-held":
            return self._of_held_stacks.get(problem.stack)
        if problem.kind == "held" and source is not None and source.hold is not None:
            return self._of_held_commits.get((source.name, source.hold.commit))
        if problem.kind == "promotion" and source is not None:
            return self._of_promotion(source, problem.stack)
        if problem.kind in SERVICE_FAILURES or problem.kind in _SYMPTOMS:
            return self._of_service(problem)
        return None

    def _of_service(self, problem: ProblemView) -> Release | None:
        service = self._view.service_named(problem.subject)
        if service is None or service.override or problem.expected:
            return None
        release = requested_release(self._view, service.stack)
        if release is None or release.has_worked:
            return None
        has_returned = release.replaced_at or current_rollback(self._view, service) is not None
        if has_returned and problem.kind in SERVICE_FAILURES and problem.kind != "rolled-back":
            return None
        return release

    def _of_promotion(self, source: Source, stack: str) -> Release | None:
        """Return the failure in the source before this one that keeps a stack, or a whole commit, from its promotion."""
        upstream = self._view.sources.get(source.after)
        if upstream is None or (latest := latest_revision(self._view, upstream.name)) is None:
            return None
        twins = (*(latest.changed or ()), *latest.held)
        if stack:
            twins = (stack.removesuffix(source.suffix) + upstream.suffix,)
        for twin in twins:
            release = self._of_held_stacks.get(twin) or current_release(self._view, twin)
            if release is not None and release.cause is not None:
                return release
        return None


def _main_problem(view: View, release: Release, candidates: Sequence[ProblemView]) -> ProblemView | None:
    """Choose the problem that describes a failure: the hold after a revert, or else that of the service which failed."""
    holds = [problem for problem in candidates if problem.kind in _HOLDS and problem.stack in ("", release.stack)]
    services = [problem for problem in candidates if problem.kind in SERVICE_FAILURES]
    if release.cause is not None:
        services = [problem for problem in services if problem.subject == release.cause.service]
    else:
        services = [problem for problem in services if not _worked_before(view, problem.subject, release)]
    if holds and (release.replaced_at or not services):
        return holds[0]
    return next(iter(services), None)


def _worked_before(view: View, name: str, release: Release) -> bool:
    """Return True if a release left a service unchanged, on a version that had converged."""
    service = view.service_named(name)
    if service is None or service.revision == release.revision:
        return False
    return outcome_of(view, service).has_converged


def _follows_from(view: View, problem: ProblemView, main: ProblemView) -> bool:
    """Return True if a problem of the same release needs no action besides that for `main`."""
    if problem.kind in _SYMPTOMS:
        return problem.subject == main.subject
    if problem.kind not in SERVICE_FAILURES or problem.kind == "rolled-back":
        return True
    service = view.service_named(problem.subject)
    if service is not None and (cause := failure_cause(view, service)) and cause.kind is CauseKind.DEPENDENCY:
        return True
    return bool(main.evidence) and (problem.kind, problem.evidence) == (main.kind, main.evidence)


def _describe(view: View, release: Release, main: ProblemView) -> ProblemView:
    """Complete the main problem, so that it says what has failed, why, and what runs now."""
    if main.kind in _HOLDS and release.cause is not None and not main.expected:
        what = f"release {release.number} of {release.stack} ({release.label[:COMMIT_DIGITS]}) failed and was rolled back"
        main = replace(main, what=what, why=release.cause.message)
    if (current := current_release(view, release.stack)) is not None and current.not_started:
        # The usual remedies also offer the version that doesn't start.
        main = main.with_remedies(fix_of_stack(view, release.stack).text)
    main = _with_progress(view, release, main)
    effects = [main.effect]
    together: set[str] = set()
    if main.kind == "held" and (source := view.sources.get(main.source)) is not None and source.hold is not None:
        # The problem of a held source stands for all stacks of its commit.
        together = {hold.stack for hold in source.held_stacks if hold.commit == source.hold.commit} - {release.stack}
        if together:
            effects.append(f"rolled back with it: {', '.join(sorted(together))}")
        effects.append(f"source {source.name} is {NEW_COMMIT.state}")
    main = replace(main, effect="; ".join(filter(None, effects)))
    for stack in sorted({release.stack, *together}):
        if (remains := remains_of(view, stack, described=main.subject)) is not None:
            main = with_remains(main, remains)
    return main


def _with_progress(view: View, release: Release, main: ProblemView) -> ProblemView:
    """Say which release the stack has, and mark the problem as provisional while the release's other updates go on."""
    results = service_results(view, (found for found in releases_in_effect(view, [release.stack]) if found == release))
    effects = [main.effect, _describe_release(view, release)]
    if release.cause is None:
        results = [result for result in results if result.service != main.subject]  # the problem is about its update
    is_failing = release.cause is not None or main.level == ACT
    is_provisional = is_failing and ending_of(view, CommitState.FAILED, (), results).remaining == Remaining.UPDATES
    if is_provisional and not release.replaced_at:
        effects.append(f"release {release.number} is failing")
    if release.cause is None and not release.replaced_at:  # it has no remains yet, which would say this
        effects += describe_versions(results, ["previous", "new", "both"] if is_failing else ["previous"])
        effects += describe_updates(results)
    return replace(main, effect="; ".join(filter(None, effects)), is_provisional=is_provisional)


def _describe_release(view: View, failed: Release) -> str:
    """Say which release a stack has in place of the failed one, or return ""."""
    current = current_release(view, failed.stack)
    if current is None:
        return f"{failed.stack} was removed"
    if current.restores and current != failed:
        return f"{describe_return(current)} ({current.label[:COMMIT_DIGITS]})"
    return ""
