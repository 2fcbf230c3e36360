"""API representations of the deployment history: what was deployed, when, by whom and with what result. Each deployment is
called a revision.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from stackd.api.control.revisions import (
    CommitBuildView,
    EvidenceView,
    HealingView,
    PhaseView,
    RemainsView,
    RevisionChangeView,
    RevisionView,
)
from stackd.api.views import rfc3339
from stackd.base.ids import RevisionId
from stackd.base.remedies import Remedy, RemedyKind
from stackd.base.time import SECOND
from stackd.engine.outcome.revisions import FAILURES, latest_revision
from stackd.engine.slots.ordering.update_order import update_blockers
from stackd.engine.state.model import Revision
from stackd.engine.state.sources.release_tags import tag_of
from stackd.engine.state.values import Change, FailureEvidence, RevisionState, SkippedCommit
from stackd.engine.state.values.healing import Healing
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.views.releases.commit_builds import commit_builds
from stackd.manager.views.releases.ending import ending_of_revision, may_reinstate
from stackd.manager.views.releases.leftovers import remains_of
from stackd.manager.views.releases.restores import snapshots_before
from stackd.manager.views.releases.results import deployment_result, refusal_of, rolled_back_by, stacks_running
from stackd.manager.views.remedies import fix_of_source

_BUILD_SUMMARIES = {"building": "building {}", "failed": "the build of {} has failed", "waiting": "waiting for the build of {}"}


def history(
    view: View,
    source: str = "",
    limit: int = 0,
    *,
    passed: bool = False,
    show: Callable[[View, Revision], RevisionView] | None = None,
) -> tuple[RevisionView, ...]:
    """Return the recorded deployments from the git repository `source` ("" for all), newest first, up to `limit` (0 for all).

    With `passed`, also include commits that were not deployed. `show` overrides how each deployment is converted to its API
    form.
    """
    found = [row for row in view.revisions.values() if source in ("", row.source)]
    found.sort(key=lambda row: (row.created_at, row.id), reverse=True)
    shown = [(show or revision_view)(view, row) for row in found[: limit or None]]
    return tuple(_with_passed(view, source, shown, limit)) if passed else tuple(shown)


def _with_passed(view: View, source: str, shown: list[RevisionView], limit: int) -> Iterator[RevisionView]:
    """Add the git commits that were never deployed to the deployment history `shown`. Refused and waiting commits are sorted in
    by time, and a superseded one follows the commit that superseded it, unless its build had failed.
    """
    statuses = [status for status in view.source_statuses.values() if source in ("", status.name)]
    others = [passed_view(view, status.name, one) for status in statuses for one in reversed(status.passed)]
    overtaken: dict[str, list[RevisionView]] = {}
    rows = list(shown)
    for commit in others:
        if commit.newer and not commit.builds:
            overtaken.setdefault(commit.newer, []).append(commit)
        else:
            rows.append(commit)
    rows.sort(key=lambda one: one.deployed_at or "", reverse=True)
    waiting = rows[: limit or None][::-1]
    while waiting:
        yield (row := waiting.pop())
        waiting += reversed(overtaken.pop(row.commit, []))


def passed_view(view: View, source: str, one: SkippedCommit) -> RevisionView:
    """Describe a commit that has no revision."""
    reasons = (("refused", one.error), ("overtaken", one.newer and f"superseded by {one.newer} before it was deployed"))
    result, message = next((known for known in reasons if known[1]), ("waiting", "run `stackd status` for the reason"))
    builds = commit_builds(view, source, one.commit, one.failed_builds, is_latest=result == "waiting")
    if builds and result == "waiting":
        message = "; ".join(_BUILD_SUMMARIES[build.state].format(build.services) for build in builds)
    return RevisionView(
        id="",
        commit=one.commit,
        source=source,
        tag=tag_of(view, source, one.commit),
        author=one.author,
        subject=one.subject,
        principal="",
        deployed_at=rfc3339(one.at),
        finished_at=None,
        duration_seconds=None,
        result=result,
        message=message,
        stacks=(),
        changes=(),
        more_changes=0,
        kept=False,
        newer=one.newer,
        builds=builds,
    )


def _describe_wait(view: View, revision: Revision) -> str:
    """Return what one of the services of an unfinished deployment is waiting for, or ""."""
    if revision.state is not RevisionState.ROLLING:
        return ""
    for service in filter(None, map(view.services.get, revision.services)):
        if blockers := update_blockers(view, service):
            return f"{service.name} {blockers[0].why}"
    return ""


def revision_view(view: View, revision: Revision) -> RevisionView:
    over = revision.finished_at
    result = refusal_of(view, revision) or deployment_result(view, revision)
    ending = ending_of_revision(view, revision)
    live_in: tuple[str, ...] = ()
    if ending.state in FAILURES and not revision.kind.is_rollback:
        live_in = stacks_running(view, revision.source, revision.label, revision.changed or ())
    return RevisionView(
        id=revision.id,
        commit=revision.label,
        source=revision.source,
        tag=tag_of(view, revision.source, revision.label),
        author=revision.author,
        subject=revision.subject,
        principal=str(revision.principal),
        deployed_at=rfc3339(revision.created_at),
        finished_at=rfc3339(over),
        duration_seconds=round((over - revision.created_at) / SECOND, 1) if over else None,
        result=result.state.value,
        message=_describe_wait(view, revision) or result.message,
        rolled_back_by=rolled_back_by(view, revision),
        stacks=revision.stacks,
        changes=tuple(map(_change_view, revision.changes)),
        more_changes=revision.unlisted,
        kept=bool(revision.manifests),
        back_from=revision.back_from,
        snapshots=snapshots_before(view, revision),
        approved_by=revision.approved_by,
        left=revision.left,
        changed=revision.changed,
        phases=tuple(PhaseView(name=name, seconds=round(ns / SECOND, 1)) for name, ns in revision.phases),
        evidence=tuple(evidence_view(view, one) for one in result.evidence),
        may_revert=revision.may_revert,
        remains=_remains(view, revision),
        may_reinstate=may_reinstate(view, revision),
        ending=ending,
        live_in=live_in,
        fix=_fix(view, revision),
        builds=_builds(view, revision),
        healings=tuple(map(healing_view, reversed(revision.healings))),
    )


def healing_view(healing: Healing) -> HealingView:
    return HealingView(stack=healing.stack, at=rfc3339(healing.at), changes=tuple(map(_change_view, healing.changes)))


def _fix(view: View, revision: Revision) -> str:
    if revision.state not in FAILURES:
        return ""
    source = view.sources.get(revision.source)
    remedy = fix_of_source(view, source) if source is not None else Remedy(RemedyKind.APPLY)
    return remedy.text


def _builds(view: View, revision: Revision) -> tuple[CommitBuildView, ...]:
    status = view.source_statuses.get(revision.source)
    is_waiting = status is not None and status.seen == revision.label and bool(status.waits)
    is_latest = is_waiting and latest_revision(view, revision.source) == revision
    return commit_builds(view, revision.source, revision.label, revision.failed_builds, is_latest=is_latest)


def _remains(view: View, revision: Revision) -> tuple[RemainsView, ...]:
    if revision.state not in FAILURES:
        return ()
    found = (remains_of(view, stack) for stack in revision.changed or ())
    return tuple(remains for remains in found if remains is not None and remains.revision == revision.id)


def evidence_view(view: View, one: FailureEvidence) -> EvidenceView:
    return EvidenceView(
        task=one.task,
        node=node_name(view, one.node) if one.node else "",
        at=rfc3339(one.at),
        message=one.message,
        exit_code=one.exit_code,
        last_lines=one.last_lines,
    )


def revision_label(view: View, revision: RevisionId) -> str:
    """Return the display name of a deployment: its git commit ID, or a digest of the deployed files if they did not come from
    git.
    """
    record = view.revisions.get(revision)
    return record.label if record else ""


def change_position(view: View, revision: RevisionId, service: str) -> tuple[str, int]:
    """Return the stack file and line number of the first change that a deployment made to a service, or ("", 0) if no position
    is known.
    """
    row = view.revisions.get(revision)
    places = (
        (change.file, change.line) for change in (row.changes if row else ()) if change.service == service and change.file
    )
    return next(places, ("", 0))


def _change_view(change: Change) -> RevisionChangeView:
    return RevisionChangeView(
        service=change.service,
        action=change.action.value,
        field=change.key,
        before=change.before,
        after=change.after,
        file=change.file,
        line=change.line,
        entries=change.entries,
    )
