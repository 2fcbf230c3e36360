"""The result of each deployment (a revision): converged, failed, rolled back or superseded (design/025).

A revision has converged once all services of all its stacks run as it defines them at the same time, including those that it
did not change. Only such a revision is a default target for a rollback.

A failure of a service that the revision changed ends it at once. A failure of another service counts when nothing is in
progress any more. A revision is superseded if one of its services is redefined or removed first, and none of its own changes
fails. The result of the latest revision is corrected if its services recover.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Set
from itertools import compress
from typing import NamedTuple

import msgspec

from stackd.base.ids import ManifestDigest, RevisionId
from stackd.engine.outcome.failure_evidence import evidence_of
from stackd.engine.outcome.revisions import FAILURES, failed_service_name, latest_revision
from stackd.engine.schedule.stuck_tasks import StuckTask, has_no_suitable_node, stuck_tasks
from stackd.engine.slots.health import DEGRADED, FAILED, service_health
from stackd.engine.state.definitions import has_definition
from stackd.engine.state.dirty import REVERTING, Dirty, Scope
from stackd.engine.state.draft import Draft
from stackd.engine.state.manifest import ServiceManifest
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.values import RevisionState, RolloutState
from stackd.engine.state.view import View

_ROLLBACK_STATES = (RolloutState.ROLLBACK_STARTED, RolloutState.ROLLBACK_PAUSED, RolloutState.ROLLBACK_COMPLETED)


class _Result(NamedTuple):
    state: RevisionState
    message: str = ""


_ROLLING = _Result(RevisionState.ROLLING)
_CONVERGED = _Result(RevisionState.CONVERGED, "all services have converged")


class _Member(NamedTuple):
    """A service that a revision defines. `service` is None if it was removed since.

    `is_replaced` means that it was removed or has another definition now. `is_undone` means that the service itself is rolling
    back, or has rolled back, from the revision's version.
    """

    service: Service | None
    is_replaced: bool = False
    is_undone: bool = False


def finish_revisions(draft: Draft, dirty: Dirty) -> None:
    """Record the results of the revisions that are new or have a service to reconcile."""
    rows = (draft.services.get(key) or draft.former(Service, key) for key in dirty.services)
    stacks = {row.stack for row in rows if row is not None}
    for revision in _open_revisions(draft, stacks):
        if _is_final(draft, revision) or _still_fails(draft, revision):
            continue
        result = _result(draft, revision, dirty, stacks)
        if result.state is not RevisionState.ROLLED_BACK:
            result = _earlier_rollback(draft, revision) or result
        if _replaces_state(revision.state, result.state):
            _finish(draft, revision, result)
            dirty.garbage = dirty.garbage or not _is_all_new(draft, revision)


def failing_services(view: View, revision: Revision) -> list[Service]:
    """Return the services that have failed while running the version that a revision defines."""
    members = [one for one in _members(view, revision) if not one.is_replaced]
    return [one.service for one in members if one.service and _service_result(view, one, None).state in FAILURES]


def has_converged_now(view: View, revision: Revision, dirty: Dirty, stacks: Set[str]) -> bool:
    """Return True if all services of a revision are running as it defines them. `stacks` names the stacks that are most likely
    not to have converged.
    """
    return _result(view, revision, dirty, stacks) is _CONVERGED


def is_redefined(view: View, revision: Revision, stacks: Set[str] | None = None) -> bool:
    """Return True if any service of a revision has since been removed, changed or rolled back. `stacks` limits the check to
    these stacks.
    """
    return any(one.is_replaced or one.is_undone for one in _members(view, revision, stacks))


def _open_revisions(draft: Draft, stacks: set[str]) -> list[Revision]:
    """Return the revisions whose result may be affected by changes to the services of `stacks`, oldest first: those in
    progress, and the latest one of each stack unless it has converged.
    """
    found = {
        row.id: row
        for row in draft.revisions_in(RevisionState.ROLLING)
        if row.id in draft.changed(Revision) or not stacks.isdisjoint(row.stacks)
    }
    rows = [row for name in stacks if (row := draft.stacks.get(name)) is not None]
    latest = [latest_revision(draft, source) for source in {row.owner.source for row in rows} if source]
    latest += [draft.revisions.get(row.revision) for row in rows if not row.owner.source]
    found |= {row.id: row for row in latest if row is not None and row.finished_at and row.state is not RevisionState.CONVERGED}
    return sorted(found.values(), key=lambda row: (row.created_at, row.id))


def _is_final(view: View, revision: Revision) -> bool:
    """Return True if a revision's result can no longer be corrected. Once its definitions are gone, services that were removed
    or redefined go unnoticed, and the revision would seem to have converged.
    """
    if revision.manifests:
        return False
    failed = failed_service_name(revision)
    return revision.state is RevisionState.SUPERSEDED or (bool(failed) and view.service_named(failed) is None)


def _still_fails(view: View, revision: Revision) -> bool:
    """Return True if the service that caused a revision's failure is still failing, so the revision's result is unchanged."""
    service = view.service_named(failed_service_name(revision))
    if service is None or _is_undone(view, service, revision):
        return False
    return service_health(view, service).health == FAILED


def _earlier_rollback(view: View, revision: Revision) -> _Result | None:
    """Return the first failure among the services that a failed revision changed, if one of them has completed a rollback.

    That rollback may have ended while another service's failure decided the result, so its service isn't marked any more.
    """
    rollouts = map(view.rollouts.get, revision.services if revision.state is RevisionState.FAILED else ())
    if not any(rollout is not None and rollout.state is RolloutState.ROLLBACK_COMPLETED for rollout in rollouts):
        return None
    members = (one for one in _members(view, revision) if not one.is_replaced)
    own = (one for one in members if one.service is not None and one.service.revision == revision.id)
    result = _failure_first(_service_result(view, one, None) for one in own)
    return result if result.state in FAILURES else None


def _replaces_state(recorded: RevisionState, found: RevisionState) -> bool:
    """Return True if the newly computed state of a revision (`found`) should replace its `recorded` state."""
    if recorded is RevisionState.ROLLING:
        return found is not recorded
    return found is RevisionState.CONVERGED or (recorded, found) == FAILURES


def _result(view: View, revision: Revision, dirty: Dirty, stacks: Set[str]) -> _Result:
    """Return the current result of a revision, such as converged or failed. `stacks` are those of its stacks that have a
    service to reconcile.
    """
    return _marked_result(view, revision, dirty, stacks) or _overall_result(view, revision, dirty, stacks)


def _marked_result(view: View, revision: Revision, dirty: Dirty, stacks: Set[str]) -> _Result | None:
    """Return a revision's result if the services that it changed in `stacks` have failed or are still rolling out, and None
    otherwise.

    The slots that `dirty` marks and the ledger usually show that a rollout is still in progress. So the other tasks, and the
    other stacks of a large repository, are scanned only near its end.
    """
    members = (one for one in _members(view, revision, stacks) if not one.is_replaced)
    own = [(one.service, one) for one in members if one.service is not None and one.service.revision == revision.id]
    marked = (_service_result(view, one, dirty.services[row.id]) for row, one in own if row.id in dirty.services)
    if (result := _failure_first(marked)) is not _CONVERGED:
        return result
    return _ROLLING if any(map(view.ledger.underway.count, (row.id for row, _ in own if not row.is_triggered))) else None


def _overall_result(view: View, revision: Revision, dirty: Dirty, stacks: Set[str]) -> _Result:
    """Return the present result of a revision, judging by all of its services."""
    judged = _stacks_to_judge(view, revision, stacks)
    members = list(_members(view, revision, judged))
    replaced = [one.service for one in members if one.is_replaced]
    present = [(one.service, one) for one in members if one.service is not None and not one.is_replaced]
    own = [(service, one) for service, one in present if service.revision == revision.id]
    others = [] if replaced else [(service, one) for service, one in present if service.revision != revision.id]

    def marked(pairs: list[tuple[Service, _Member]]) -> Iterator[_Result]:
        return (_service_result(view, one, dirty.services[row.id]) for row, one in pairs if row.id in dirty.services)

    def whole(pairs: list[tuple[Service, _Member]]) -> Iterator[_Result]:
        return (_service_result(view, one, None) for _, one in pairs)

    if any(view.ledger.underway.count(row.id) for row, _ in own if not row.is_triggered):
        return _ROLLING
    if _ROLLING in marked(_without_failures(view, others)):
        return _ROLLING
    if (result := _failure_first(whole(own))) is not _CONVERGED:
        return result
    if replaced:
        return _Result(RevisionState.SUPERSEDED, _superseded_reason(view, revision, replaced))
    result = _progress_first(whole(others))
    if result is _ROLLING or judged is None or not (rest := _unconverged_stacks(view, revision, but=judged)):
        return result
    return _progress_first(_service_result(view, one, None) for one in _members(view, revision, judged | rest))


def _without_failures(view: View, pairs: list[tuple[Service, _Member]]) -> list[tuple[Service, _Member]]:
    """Return the services that have no failed task, and no task for which no node is suitable. For the others, a marked slot
    that is in progress says nothing, because another slot may have failed.
    """
    waiting = view.waiting_tasks() if pairs else []
    stuck = {task.service_id for task in waiting if has_no_suitable_node(view.status_of(task.id))}
    return [(row, one) for row, one in pairs if row.id not in stuck and not any(view.ledger.failures.nodes_of(row.spec))]


def _stacks_to_judge(view: View, revision: Revision, marked: Set[str]) -> Set[str] | None:
    """Return the stacks to check first for a revision's result, or None for all: the `marked` ones, those that it changed, and
    those that were redefined since.

    The other stacks can only delay or fail a revision whose own changes have converged.
    """
    if not (revision.source and revision.manifests):
        return None
    calls = {name: (digest,) for name, digest in zip(revision.stacks, revision.manifests, strict=True)}
    found = view.memoized(_revisions_if_defined, calls, revision.source)
    return {name for name, revisions in found.items() if revisions is None or revision.id in revisions} | marked


def _unconverged_stacks(view: View, revision: Revision, but: Set[str]) -> set[str]:
    """Return the stacks of a revision, except those in `but`, that have a service which hasn't converged."""
    calls = {name: (digest,) for name, digest in zip(revision.stacks, revision.manifests, strict=True) if name not in but}
    return {name for name, is_done in view.memoized(_has_converged, calls, revision.source).items() if not is_done}


def _revisions_if_defined(view: View, digest: ManifestDigest) -> tuple[RevisionId, ...] | None:
    """Return the revisions that last changed each service of a stack, or None if any service no longer matches the given stack
    definition.
    """
    pairs = list(_services_in(view, (digest,)))
    matching = tuple(row.revision for row, wanted in pairs if row is not None and has_definition(view, row, wanted))
    return matching if len(matching) == len(pairs) else None


def _has_converged(view: View, digest: ManifestDigest) -> bool:
    services = (row for row, _ in _services_in(view, (digest,)))
    return all(row is not None and _service_result(view, _Member(row), None) is _CONVERGED for row in services)


def _failure_first(results: Iterable[_Result]) -> _Result:
    """Combine the results of services: the first failure, even if other services are still in progress."""
    combined = _CONVERGED
    for result in results:
        if result.state in FAILURES:
            return result
        combined = result if result is _ROLLING else combined
    return combined


def _progress_first(results: Iterable[_Result]) -> _Result:
    """Combine the results of services: in progress while any service is, and then the first failure."""
    combined = _CONVERGED
    for result in results:
        if result is _ROLLING:
            return result
        combined = result if combined is _CONVERGED else combined
    return combined


def _members(view: View, revision: Revision, stacks: Set[str] | None = None) -> Iterator[_Member]:
    """Yield the services that a revision defines, at least those of `stacks` if given. A rollback does not cover the existing
    jobs, which it leaves unchanged.
    """
    for service, wanted in _definitions(view, revision, stacks):
        if service is None or service.removing:
            yield _Member(None, is_replaced=True)
        elif revision.back_from and service.iteration and service.revision != revision.id:
            continue
        elif wanted is not None and has_definition(view, service, wanted):
            yield _Member(service)
        elif _is_undone(view, service, revision):
            yield _Member(service, is_undone=True)
        else:
            yield _Member(
                service, wanted is not None or service.override or _later_revision(view, service, revision) is not None
            )


def _definitions(
    view: View, revision: Revision, stacks: Set[str] | None
) -> Iterator[tuple[Service | None, ServiceManifest | None]]:
    """Yield each service of a revision with its definition. If the definitions are not stored, yield the services that the
    revision changed and the other services of its stacks, each without a definition.
    """
    digests: Iterable[ManifestDigest] = revision.manifests
    if stacks is not None:
        digests = compress(revision.manifests, map(stacks.__contains__, revision.stacks))  # both have the same order
    yield from _services_in(view, digests)
    if not revision.manifests:
        present = [row.id for stack in revision.stacks for row in view.services_of_stack(stack) if not row.removing]
        yield from ((view.services.get(key), None) for key in dict.fromkeys((*revision.services, *present)))


def _services_in(view: View, digests: Iterable[ManifestDigest]) -> Iterator[tuple[Service | None, ServiceManifest]]:
    """Yield a (service, definition) pair for each service in the stored stack definitions. The service is None if it doesn't
    exist.
    """
    for row in filter(None, map(view.manifests.get, digests)):
        yield from ((view.service_named(f"{row.stack.name}_{one.name}"), one) for one in row.stack.services)


def _later_revision(view: View, service: Service, revision: Revision) -> Revision | None:
    """Return the revision that last changed a service, if it is newer than `revision`."""
    other = view.revisions.get(service.revision)
    return other if other is not None and other.id != revision.id and other.created_at >= revision.created_at else None


def _is_undone(view: View, service: Service, revision: Revision) -> bool:
    """Return True if the service has begun a rollback from the version that it had in `revision`."""
    rollout = view.rollouts.get(service.id)
    if rollout is None or rollout.state not in _ROLLBACK_STATES or service.next is not None:
        return False
    return rollout.started_at >= revision.created_at and _later_revision(view, service, revision) is None


def _service_result(view: View, member: _Member, scope: Scope) -> _Result:
    """Return one service's contribution to the result of a revision, such as converged or failed, judging by the replica slots
    in `scope`.
    """
    service = member.service
    assert service is not None
    rollout = view.rollouts.get(service.id)
    if member.is_undone and rollout is not None and rollout.state is RolloutState.ROLLBACK_COMPLETED:
        return _Result(RevisionState.ROLLED_BACK, f"{service.name}: {rollout.message}")
    if rollout is not None and rollout.state is RolloutState.ROLLBACK_STARTED:
        return _ROLLING
    health = service_health(view, service, scope)
    if health.health == FAILED:
        return _Result(RevisionState.FAILED, f"{service.name}: {health.message}")
    if (health.health == DEGRADED or _is_deployed_job(service)) and service.next is None:
        for stuck in stuck_tasks(view, service, scope):
            if _fails_deployment(view, service, stuck):
                return _Result(RevisionState.FAILED, stuck.reason)
    return _CONVERGED if health.converged else _ROLLING


def _is_deployed_job(service: Service) -> bool:
    """Return True if a service is a job that runs when it is deployed. A task that has no node doesn't make it degraded."""
    return bool(service.iteration) and not service.is_triggered


def _fails_deployment(view: View, service: Service, stuck: StuckTask) -> bool:
    """Return True if a stuck task makes its service's deployment fail. That depends only on the task's own replica slot, so
    checking the changed slots finds the same as checking all.
    """
    if stuck.at < service.updated_at:
        return False  # it is about to be replaced
    return _is_deployed_job(service) or service_health(view, service, {stuck.slot}).health == DEGRADED


def _superseded_reason(view: View, revision: Revision, replaced: list[Service | None]) -> str:
    """Describe what superseded a revision. `replaced` has its redefined services, and None for each removed one."""
    rows = [row for row in replaced if row is not None]
    if later := [found for row in rows if (found := _later_revision(view, row, revision)) is not None]:
        return f"superseded by {max(later, key=lambda one: one.created_at).label}"
    return "services of the revision were changed manually" if rows else "services of the revision were removed"


def _is_all_new(view: View, revision: Revision) -> bool:
    """Return True if a deployment created all its stacks, in which case it replaced nothing that needs garbage collection."""
    stacks = map(view.stacks.get, revision.stacks)
    return bool(revision.stacks) and all(stack is not None and stack.created_at >= revision.created_at for stack in stacks)


def _finish(draft: Draft, revision: Revision, result: _Result) -> None:
    state, message = result
    is_bad = state in FAILURES
    evidence = evidence_of(draft, revision, failing_services(draft, revision)) if is_bad else ()
    draft.put(
        msgspec.structs.replace(
            revision, state=state, message=message, finished_at=draft.now, evidence=evidence, covers_all_services=True
        )
    )
    if revision.reverts and is_bad:
        draft.more[REVERTING] = None
    stack = revision.stacks[0] if len(revision.stacks) == 1 else ""
    draft.event(f"revision.{state}", revision.label, message, stack=stack, principal=revision.principal, revision=revision.id)
