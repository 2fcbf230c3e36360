"""Pure functions that decide which deployment statuses of commits to post to the git forge of a git source."""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator

from stackd.api.control.commits import CommitResultView, CommitState, describe_removals
from stackd.api.views import ProblemView, describe_services, describe_updates
from stackd.base.time import Instant
from stackd.engine.state.model import Source
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.values import SentNotification, SourceKind
from stackd.engine.state.view import View
from stackd.manager.views.nodes.outdated_nodes import OLD_VERSION
from stackd.manager.views.routes.release_errors import RELEASE_ERRORS
from stackd.manager.views.sources.commits import commit_result, current_commits
from stackd.manager.views.sources.costs import new_warnings_of
from stackd.notify.commit_status import CommitStatus, Outcome

COMMITS_REMEMBERED = 10
"""Number of recent commits for which the status posted to the git forge (such as GitHub) is remembered, because it may still
change.
"""

_OUTCOMES = {
    CommitState.PENDING: Outcome.WAITING,
    CommitState.BLOCKED: Outcome.WAITING,
    CommitState.ROLLING: Outcome.ROLLING,
    CommitState.PAUSED: Outcome.ROLLING,
    CommitState.CONVERGED: Outcome.DONE,
    CommitState.REFUSED: Outcome.FAILED,
    CommitState.FAILED: Outcome.FAILED,
    CommitState.ROLLED_BACK: Outcome.FAILED,
    CommitState.SUPERSEDED: Outcome.SUPERSEDED,
}


def statuses_due(
    view: View, source: Source, sent: Iterable[SentNotification], now: Instant, problems: Iterable[ProblemView] = ()
) -> tuple[tuple[CommitStatus, SentNotification], ...]:
    """Return the deployment statuses of commits that still have to be posted to the git forge (such as GitHub), each with the
    record that marks it as posted. A success repeats a warning about its release from `problems`, and keeps it afterwards.
    """
    if source.kind is not SourceKind.GIT:
        return ()
    known = {one.subject: one for one in sent if one.key.startswith(_STATUS)}
    current, found = current_commits(view, source), []
    warnings = [problem for problem in problems if problem.kind in (RELEASE_ERRORS, OLD_VERSION)]
    for commit in dict.fromkeys((*known, *current)):
        result = commit_result(view, source, commit, now)
        outcome, is_rolled_back = _OUTCOMES[result.state], result.state is CommitState.ROLLED_BACK
        if outcome is Outcome.DONE:
            if commit in known and known[commit].key == _WARNED:
                continue
            if warning := _warning_about(view, source, result, warnings):
                record = SentNotification(key=_WARNED, subject=commit, at=Instant(0), is_over=True)
                found.append((CommitStatus(commit, outcome, f"converged, but {warning}"), record))
                continue
        if commit not in current and known[commit].is_over and not is_rolled_back:
            continue  # its revision may have left the history
        text = _describe(result)
        if outcome is Outcome.DONE:
            text = "; ".join((text, *_describe_costs(view, source, result)))
        if outcome is Outcome.FAILED and result.ending is not None and not result.ending.is_over:
            changing = [service for service in result.service_results if service.is_changing]
            outcome = Outcome.ROLLING
            text = "; ".join(("failing", *describe_updates(changing), result.message))
        is_over = outcome not in (Outcome.WAITING, Outcome.ROLLING)
        detail = "" if is_over and not is_rolled_back else f":{zlib.crc32(result.message.encode()):x}"
        record = SentNotification(key=f"{_STATUS}{outcome}{detail}", subject=commit, at=Instant(0), is_over=is_over)
        if commit not in known or known[commit].key != record.key:
            found.append((CommitStatus(commit, outcome, text), record))
    return tuple(found)


def _describe(result: CommitResultView) -> str:
    """Return a status's text. A git host cuts it short, so the command for a failed build comes first, and so do the services
    if any runs a failed commit or may yet change.
    """
    services = describe_services(result.service_results)
    if result.build is not None:
        return "; ".join((f"build failed (`{result.build.log_command}`): {result.build.message}", *services))
    if _OUTCOMES[result.state] is not Outcome.FAILED:
        return result.message
    if any(service.runs in ("new", "both") or service.update for service in result.service_results):
        return "; ".join((*services, result.message))
    return "; ".join((result.message, *services))


def _describe_costs(view: View, source: Source, result: CommitResultView) -> Iterator[str]:
    """Yield what a commit has removed, and the number of its warnings, whose texts may quote values."""
    if result.removed:
        yield f"removed {describe_removals(result.removed)}"
    if warnings := new_warnings_of(view, source.name, result.commit):
        yield f"new warnings in `stackd status`: {len(warnings)}"


_STATUS = "status:"
_WARNED = f"{_STATUS}{Outcome.DONE}:warned"


def _warning_about(view: View, source: Source, result: CommitResultView, warnings: Iterable[ProblemView]) -> str:
    """Return the first warning about a release that this commit has brought, or ""."""
    for warning in warnings:
        release = current_release(view, warning.stack)
        if release is None or warning.stack not in (result.stacks or ()):
            continue
        if release.source == source.name and release.label in (result.commit, result.included_in):
            return warning.what
    return ""


def without_statuses(sent: Iterable[SentNotification]) -> tuple[SentNotification, ...]:
    return tuple(one for one in sent if not one.key.startswith(_STATUS))


def with_statuses(sent: Iterable[SentNotification], new: Iterable[SentNotification]) -> tuple[SentNotification, ...]:
    """Merge the records of newly posted commit statuses into those already `sent`. Return them oldest first, keeping only the
    last COMMITS_REMEMBERED commits, and as many older ones whose result is yet to be posted.
    """
    records = {one.subject: one for one in sent if one.key.startswith(_STATUS)}
    for one in new:
        records.pop(one.subject, None)
        records[one.subject] = one
    oldest_first = list(records.values())
    unfinished = [record for record in oldest_first[:-COMMITS_REMEMBERED] if not record.is_over]
    return (*unfinished[-COMMITS_REMEMBERED:], *oldest_first[-COMMITS_REMEMBERED:])
