"""Begins and ends the check of whether a failed version has written to its database (design/releases).

Invariant: from the question to the nodes until the old version has taken over, or the service is known to stay, no task of a
later version starts (`SlotSet.release`). The release gets its result only after the verdict (`revert_extent`).

Only a mount with a database is checked, because a service that has only uploads keeps its schema elsewhere. The baseline is the
old task's stop, because the new task's start would miss a restore or a move in between.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.outcome.write_evidence import baseline_tasks, find_return, judge_writes, later_tasks
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slots import is_live
from stackd.engine.slots.volumes.watched_data import may_check_writes
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.values import RevisionState, RolloutState
from stackd.engine.state.values.write_checks import WriteCheck, WriteVerdict
from stackd.engine.state.view import View

ANSWER_TIME = Duration(45 * SECOND)
"""Time for which restarts wait for the nodes: their own limit, and a change of leader."""

REVIEW_INTERVAL = Duration(SECOND)
"""Interval at which an open check is reviewed. A revert follows the result of its release sooner, or never."""

_EXPLANATIONS = {
    WriteVerdict.UNTOUCHED: "has written nothing to its data",
    WriteVerdict.CHANGED: "has files that have changed since its previous version stopped",
    WriteVerdict.TOO_LARGE: "has too much data to check it for writes",
    WriteVerdict.CLOCK: "can't be checked for writes, because its node has rebooted or its clock was set",
    WriteVerdict.FILESYSTEM: "is on a file system whose times don't show every write",
    WriteVerdict.UNREADABLE: "has files that its node can't check for writes",
    WriteVerdict.OVERLAP: "may have written while its previous version still ran",
    WriteVerdict.OTHER_DATA: "may have written on another node, or to another mount",
    WriteVerdict.OTHER_WRITER: "may share its data with another service that has changed",
    WriteVerdict.MIGRATION: "may have been migrated by a job",
    WriteVerdict.NO_ANSWER: "wasn't checked for writes, because its node didn't answer in time",
}


def explain_verdict(service: Service, verdict: WriteVerdict) -> str:
    return f"{service.name} {_EXPLANATIONS[verdict]}"


def release_with_limited_revert(view: View, stack: str) -> Release | None:
    """Return a stack's current release if `revert-unless-data` decides what follows its failure, or None."""
    release = current_release(view, stack)
    if release is None or (revision := view.revisions.get(release.revision)) is None:
        return None
    return release if revision.may_revert and not revision.reverts else None


def begin_write_check(draft: Draft, service: Service) -> Service:
    """Ask the nodes of a service whose failure is about to decide its release, and return the service as it is then."""
    if service.write_check is not None or not _has_failed_update(draft, service) or not may_check_writes(draft, service):
        return service
    release = release_with_limited_revert(draft, service.stack)
    if release is None or release.state is not RevisionState.ROLLING:
        return service
    back = find_return(draft, service)
    if back is None or not (baselines := baseline_tasks(draft, back)):
        return service
    for task in baselines:
        draft.put(replace(task, write_check_at=draft.now))
    check = WriteCheck(
        release=release.number,
        spec_version=service.spec_version,
        asked_at=draft.now,
        old_spec=back.old.spec,
        held=tuple(sorted({service.spec, *(task.spec for task in later_tasks(draft, back))})),
    )
    service = replace(service, write_check=check)
    draft.put(service)
    return review_write_check(draft, service)


def review_write_check(draft: Draft, service: Service) -> Service:
    """Record the verdict of a service's check, end a check that is no longer needed, and return the service as it is then."""
    before = service.write_check
    if before is None:
        return service
    check = _reviewed(draft, service, before)
    if check is not None and check.held:
        draft.wake(after(draft.now, REVIEW_INTERVAL), service.id)
    if check == before:
        return service
    if check is not None and check.verdict is not None and check.verdict is not before.verdict:
        draft.event("rollout.write_check", service.name, explain_verdict(service, check.verdict), stack=service.stack)
    for task in draft.tasks_of_service(service.id):
        if task.write_check_at:
            draft.put(replace(task, write_check_at=Instant(0)))
    service = replace(service, write_check=check)
    draft.put(service)
    return service


def _reviewed(view: View, service: Service, check: WriteCheck) -> WriteCheck | None:
    is_replaced = not {service.spec, service.submitted.spec}.issubset(check.held)
    if check.allows_return and is_replaced:  # the revert may have to wait for its turn
        waiting = {service.spec, *(task.spec for task in view.each_task_of_service(service.id) if is_live(task))}
        return None if waiting.isdisjoint(check.held) else check
    release = current_release(view, service.stack)
    if release is None or release.number != check.release or service.spec_version != check.spec_version:
        return None
    if not check.held:
        return check
    ended = replace(check, held=(), verdict=None)
    is_decided = release.state is not RevisionState.ROLLING and after(release.finished_at, REVIEW_INTERVAL) <= view.now
    if is_decided or not _has_failed_update(view, service):
        return ended
    back = find_return(view, service)
    if back is None or not (baselines := baseline_tasks(view, back)):
        return ended
    verdict = judge_writes(view, back, baselines, check.asked_at)
    if verdict is None and after(check.asked_at, ANSWER_TIME) <= view.now:
        verdict = WriteVerdict.NO_ANSWER
    if verdict in (None, WriteVerdict.UNTOUCHED):
        return replace(check, verdict=verdict)
    return replace(ended, verdict=verdict)


def _has_failed_update(view: View, service: Service) -> bool:
    if service.next is not None or service.stop is not None or service.removing:
        return False
    rollout = current_rollout(view, service)
    return rollout is not None and rollout.state is RolloutState.PAUSED and bool(rollout.cause)
