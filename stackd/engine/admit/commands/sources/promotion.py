"""Admission for the promotion of commits from one git source to another, such as staging to production, and tracking of how
long a revision has been healthy (design/sources).
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.time import DAY, Instant
from stackd.engine.admit.inputs import Applied, ReportCandidate
from stackd.engine.admit.refusal import Refusal
from stackd.engine.orchestrate.ready_gate import server_error, unready_reason, watch_first_answers
from stackd.engine.outcome.revision_results import has_converged_now, is_redefined
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.slots.health import DEGRADED, FAILED, service_health
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision, Service, Source
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.sources.promotion import promotion_of, revisions_of
from stackd.engine.state.values import RevisionState, SourceKind
from stackd.engine.state.view import View

MAX_AFTER_TIME = 90 * DAY

_BAD = "promotion.source.bad"


def check_upstream(view: View, source: Source) -> None:
    """Raise Refusal unless a git source's `--after` option names another git source from which it can take promoted commits."""
    if source.after_time_ns and not source.after:
        raise Refusal(_BAD, f"source {source.name} has --after-time, but no --after source", "add --after SOURCE")
    if not source.after:
        return
    if source.after_time_ns > MAX_AFTER_TIME:
        raise Refusal(_BAD, f"--after-time must be at most {MAX_AFTER_TIME // DAY} days")
    upstream = view.sources.get(source.after)
    subject = f'source {source.name} cannot follow "{source.after}"'
    if upstream is None or upstream.kind is not SourceKind.GIT:
        raise Refusal(_BAD, f"{subject}: there is no git source with that name", "run `stackd source ls` to list the sources")
    if source.ref not in ("", upstream.ref):
        hint = "omit --ref, or reset it with --ref ''"
        raise Refusal(_BAD, f"{subject} and also track {source.ref}: it deploys only that source's commits", hint)
    while upstream is not None:
        if upstream.name == source.name:
            raise Refusal(
                _BAD,
                f"{subject}: it would wait for itself",
                "use --after in one direction only, such as production after staging",
            )
        upstream = view.sources.get(upstream.after)


def check_not_followed(view: View, name: str) -> None:
    """Raise Refusal if another git source takes its commits from the source `name` (`--after`), which is about to be removed or
    to stop being a git source.
    """
    for other in (one for one in view.sources.values() if one.after == name):
        raise followed_refusal(name, other.name)


def followed_refusal(name: str, follower: str) -> Refusal:
    hint = f"run `stackd source update {follower} --no-after` first; {follower} then deploys each commit directly"
    return Refusal("promotion.followed", f"source {follower} takes its commits from source {name}", hint)


def check_ref_change(view: View, source: Source) -> None:
    """Raise Refusal if a git source changes its ref while another source would automatically deploy its commits (`--after`).
    Otherwise, trying a branch on staging would deploy it to production.
    """
    for other in (one for one in view.sources.values() if one.after == source.name):
        if other.ref not in ("", source.ref):
            hint = f"first run `stackd source update {other.name} --ref ''`"
        elif other.suspension is None:
            hint = f"first run `stackd source suspend {other.name}`, and resume it once its upstream tracks the release branch"
        else:
            continue
        message = f"cannot change the ref of source {source.name}: source {other.name} would deploy its commits too"
        raise Refusal("promotion.followed", message, hint)


def check_may_skip(view: View, source: Source, pending: Revision) -> None:
    """Raise Refusal unless `stackd approve --now` may promote the latest revision of the upstream git source without the usual
    wait.

    It needn't have been healthy for long, but must have run. Services that were broken before it don't count, because one of
    them would otherwise block every urgent fix.
    """
    subject = f"cannot promote {pending.label[:12]} to {source.name}"
    if pending.state is RevisionState.ROLLING or pending.left:
        message = f"{subject}: it has not been fully deployed on {source.after} yet"
        raise Refusal("promotion.untested", message, f"run `stackd sync {source.after} --wait`")
    if pending.held:
        message = f"{subject}: {pending.held[0]} was rolled back on {source.after}"
        raise Refusal("promotion.untested", message, "push a commit that fixes or reverts that release")
    current = promotion_of(view, source, view.now).tested
    broken = [
        f"{service.name}: {health.message}"
        for stack in pending.stacks
        for service in view.services_of_stack(stack)
        if not service.removing and (current is None or service.next is not None or service.updated_at > current.created_at)
        if not (health := service_health(view, service)).converged
    ]
    if broken or pending.state not in (RevisionState.CONVERGED, RevisionState.FAILED) or is_redefined(view, pending):
        why = next(iter(broken), "it was rolled back or changed by hand there")
        raise Refusal(
            "promotion.untested", f"{subject}: it has failed on {source.after}: {why}", "push a commit that fixes the failure"
        )


def is_tracked(view: View, name: str) -> bool:
    """Return True if the cluster records how long a git source's revisions have been healthy. It does if another source takes
    its commits from this one (`--after`), or is likely to.
    """
    return any(one.after == name or (one.name == name and one.environment) for one in view.sources.values())


def forget_health(draft: Draft, name: str) -> None:
    """Reset the "healthy since" time of a git source's revisions, which is outdated after a period without health tracking."""
    for row in revisions_of(draft, name):
        draft.put(replace(row, healthy_since=Instant(0)))
    followers = {one.name for one in draft.sources.values() if one.after == name}
    for candidate in [one for one in draft.candidates.values() if one.source in followers]:
        draft.put(replace(candidate, healthy_since=Instant(0)))


def report_candidate(draft: Draft, given: ReportCandidate) -> Applied:
    """Stop the promotion clock of a source's latest revision, or let it start again."""
    revision = draft.revisions.get(given.revision)
    if revision is None or revision.problem == given.problem or latest_revision(draft, revision.source) != revision:
        return Applied(changed=False)
    draft.put(replace(revision, problem=given.problem, healthy_since=Instant(0)))
    return Applied(changed=True)


def inherited_problem(view: View, source: str) -> str:
    """Return the problem with which a source's new revision begins. It is its predecessor's until the leader has looked again,
    so that a commit which fixes nothing can't be promoted in between.
    """
    latest = latest_revision(view, source) if source and any(one.after == source for one in view.sources.values()) else None
    return latest.problem if latest is not None else ""


def track_promotion_health(draft: Draft, dirty: Dirty) -> None:
    """Update `Revision.healthy_since` for the latest revision of each git source whose commits may be promoted to another
    source.
    """
    names = {name for one in draft.sources.values() for name in (one.after, one.name if one.environment else "") if name}
    rows = (draft.services.get(key) or draft.former(Service, key) for key in (dirty.services if names else ()))
    marked = [row for row in rows if row is not None]
    for name in sorted(names) if marked or draft.changed(Revision) or draft.changed(Source) else ():
        revision = latest_revision(draft, name)
        if revision is None or revision.state is not RevisionState.CONVERGED or revision.problem:
            continue
        stacks = set(revision.stacks)
        own = [row for row in marked if row.stack in stacks]
        is_due = own or revision.id in draft.changed(Revision) or draft.changed(Source)
        if revision.healthy_since and _has_relapsed(draft, dirty, revision, own):
            draft.put(replace(revision, healthy_since=Instant(0)))
        elif not revision.healthy_since and is_due and _runs_whole(draft, revision):
            services = [service for stack in revision.stacks for service in draft.services_of_stack(stack)]
            watch_first_answers(draft, services)
            if not unready_reason(draft, services):
                draft.put(replace(revision, healthy_since=draft.now))


def _runs_whole(draft: Draft, revision: Revision) -> bool:
    paused = filter(None, (draft.services.get(one.key) for one in draft.outcomes_in(OutcomeState.PAUSED)))
    return not any(row.stop and row.stack in revision.stacks for row in paused) and has_converged_now(draft, revision)


def _has_relapsed(draft: Draft, dirty: Dirty, revision: Revision, marked: list[Service]) -> bool:
    """Return True if a revision that had converged is no longer healthy: one of the `marked` services is failing, or was
    stopped, changed or removed by hand.
    """
    changed = {row.stack for row in marked if row.id in draft.changed(Service)}
    if changed and is_redefined(draft, revision, changed):
        return True
    if server_error(draft, marked):
        return True
    present = (row for row in marked if not row.removing)
    return any(row.stop or service_health(draft, row, dirty.services[row.id]).health in (DEGRADED, FAILED) for row in present)
