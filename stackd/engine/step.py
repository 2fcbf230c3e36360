"""The engine's entry point: computes the next state changes from the state, the incoming commands and reports, and the time.

One such computation is a step. It first applies the commands and reports. For each affected service it then counts update
failures, advances the tasks in each replica slot, and runs the orchestrator and the rolling updater. Finally it allocates and
schedules new tasks, reaps old ones and records the results of deployments. Every stage is level-triggered and sees the writes
of earlier stages, so repeating a step after its changes are committed changes nothing.

If a stage fails for one service, its writes are undone and only that service stops being reconciled (it is frozen), with the
error as the reason. If a stage fails as a whole, it is skipped. No stored or received data can make a step raise.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial

import msgspec

from stackd.base.ids import Entropy, ServiceId
from stackd.base.time import Instant
from stackd.engine.admit.admission import admit
from stackd.engine.admit.commands.releases.holds import free_recovered_groups
from stackd.engine.admit.commands.releases.legacy import store_implied_releases
from stackd.engine.admit.commands.releases.previews import delete_discarded_volumes, expire_previews
from stackd.engine.admit.commands.releases.reinstatement import reinstate_displaced, watch_reverts
from stackd.engine.admit.commands.releases.revert import revert_failed
from stackd.engine.admit.commands.routes.handover import finish_handovers
from stackd.engine.admit.commands.sources.candidates import track_candidates
from stackd.engine.admit.commands.sources.promotion import track_health
from stackd.engine.admit.inputs import FullPass, Input, Reply, Wake
from stackd.engine.admit.references import collect_objects, release_replaced_networks
from stackd.engine.allocate.allocator import allocate, release_unused
from stackd.engine.allocate.proxy_endpoints import reconcile_proxy_endpoints
from stackd.engine.orchestrate.member_waits import mark_waiting_peers
from stackd.engine.orchestrate.path_verdicts import record_blocked_paths
from stackd.engine.orchestrate.served_ports import inherit_served_ports
from stackd.engine.orchestrate.stop_order import mark_waiting_stops
from stackd.engine.orchestrate.suspension import review_ordered_stops
from stackd.engine.outcome.deadlines import extend_deadlines
from stackd.engine.outcome.revision_results import finish_revisions
from stackd.engine.outcome.revisions import needed_revisions, trim_revisions
from stackd.engine.outcome.service_outcomes import record_outcomes
from stackd.engine.reconcile import finalize_service, mark_changed_slots, reconcile_service
from stackd.engine.schedule.rebalance import rebalance
from stackd.engine.schedule.scheduler import assign
from stackd.engine.slots import reaper
from stackd.engine.slots.nodes.silent_peers import review_release_waits
from stackd.engine.slots.nodes.stranded import review_stranded
from stackd.engine.state.dirty import CONTENT, PREVIEWS, REVERTING, Dirty
from stackd.engine.state.draft import Draft, drafting
from stackd.engine.state.faults import FAULT, describe_fault
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.store import Tables, Transaction
from stackd.engine.update.check_opening import open_checks
from stackd.engine.update.early_checks import grant_early_checks
from stackd.engine.update.redirect_holds import hold_redirects
from stackd.engine.update.release_check import advance_checks, follow_outcomes
from stackd.engine.update.updater import follow_placements


@dataclass(frozen=True, slots=True)
class Decision:
    """The engine's result for one batch of commands and reports: the state changes to commit, and the replies.

    `transaction` is None if nothing changes. `replies` has one reply per command or report, in order. `wakeups` lists when to
    reconcile services again. `rest` is the work that did not fit into the Raft log entry and must be passed to the engine next.
    `reasons` explains the changes by record key. `faults` has the name and the error of each stage that failed as a whole.
    """

    transaction: Transaction | None
    replies: tuple[Reply, ...]
    wakeups: tuple[tuple[Instant, ServiceId], ...] = ()
    rest: Wake | None = None
    reasons: dict[str, str] = field(default_factory=dict)
    faults: tuple[tuple[str, str], ...] = ()


def step(state: Tables, inputs: Sequence[Input], now: Instant, entropy: Entropy) -> Decision:
    """Compute the state changes and replies for a batch of commands and reports, leaving `state` unchanged.

    If `now` is before the state's time, that time is used.
    """
    with drafting(state, max(state.now, now), entropy) as draft:
        return _decide(draft, inputs)


def _decide(draft: Draft, inputs: Sequence[Input]) -> Decision:
    faults: dict[str, str] = {}
    dirty, run_stage = Dirty(), partial(_run_stage, draft, faults)
    replies = tuple(admit(draft, dirty, one) for one in inputs)
    if dirty.capacity_changed:
        dirty.mark_waiting(task.service_id for task in draft.waiting_tasks())
    if any(isinstance(one, FullPass) for one in inputs):
        _unfreeze(draft)
        dirty.mark([REVERTING, PREVIEWS])
    if PREVIEWS in dirty.services:
        run_stage("previews", partial(expire_previews, draft, dirty))
    if REVERTING in dirty.services:
        run_stage("revert", partial(revert_failed, draft, dirty))
        run_stage("reinstatement", partial(reinstate_displaced, draft, dirty))
    run_stage("new release checks", partial(open_checks, draft, dirty))
    run_stage("paths", partial(record_blocked_paths, draft, dirty))
    run_stage("deadlines", partial(extend_deadlines, draft))
    run_stage("stops", partial(mark_waiting_stops, draft, dirty))
    run_stage("groups", partial(mark_waiting_peers, draft, dirty))
    guard = _Guard(draft)
    services = list(dirty.services)
    for service_id in services:  # the list grows: dependents are reconciled after their dependency
        if draft.full:
            draft.more[service_id] = None
        else:
            guard(service_id, partial(reconcile_service, draft, dirty, service_id))
            run_stage("dependents", partial(_add_dependents, draft, dirty, service_id, services))
    run_stage("rebalance", partial(rebalance, draft, dirty, guard))
    run_stage("allocate", partial(allocate, draft, dirty, guard))
    run_stage("doorways", partial(reconcile_proxy_endpoints, draft, dirty))
    run_stage("assign", partial(assign, draft, dirty, guard))
    run_stage("placements", partial(follow_placements, draft))
    run_stage("stranded", partial(review_stranded, draft, dirty))
    run_stage("silent peers", partial(review_release_waits, draft))
    run_stage("served ports", partial(inherit_served_ports, draft))
    run_stage("early checks", partial(grant_early_checks, draft))
    run_stage("changes", partial(mark_changed_slots, draft, dirty))
    for service_id in services:
        guard(service_id, partial(finalize_service, draft, dirty, service_id))
    run_stage("handovers", partial(finish_handovers, draft, dirty))
    run_stage("release checks", partial(advance_checks, draft, dirty))
    run_stage("redirects", partial(hold_redirects, draft, dirty))
    run_stage("outcomes", partial(record_outcomes, draft, dirty, guard))
    run_stage("checked tiers", partial(follow_outcomes, draft))
    run_stage("ordered stops", partial(review_ordered_stops, draft, dirty))
    run_stage("revisions", partial(finish_revisions, draft, dirty))
    run_stage("failed reverts", partial(watch_reverts, draft, dirty))
    run_stage("holds", partial(free_recovered_groups, draft))
    run_stage("health", partial(track_health, draft, dirty))
    run_stage("candidates", partial(track_candidates, draft, dirty))
    if dirty.garbage or CONTENT in dirty.services:
        run_stage("objects", partial(collect_objects, draft))
        run_stage("volumes", partial(delete_discarded_volumes, draft))
        releases = len(draft.releases)
        run_stage("releases", partial(store_implied_releases, draft))
        has_new_releases = len(draft.releases) > releases
        run_stage("content", lambda: reaper.collect_content(draft, needed_revisions(draft)))
        rolling = (row for row in map(draft.revisions.get, draft.changed(Revision)) if row and not row.finished_at)
        if has_new_releases or any(not row.manifests for row in rolling):  # losing its definitions may end a revision
            run_stage("revisions", partial(finish_revisions, draft, dirty))
        run_stage("history", partial(trim_revisions, draft))
    run_stage("replaced networks", partial(release_replaced_networks, draft))
    run_stage("networks", partial(release_unused, draft))
    transaction, rest = draft.transaction(), _deferred_work(draft)
    if transaction is None and [rest] == list(inputs):
        rest = None  # otherwise the same decision would repeat forever
    return Decision(
        transaction=transaction or _time_only_transaction(draft, dirty),
        replies=replies,
        wakeups=tuple((at, service_id) for service_id, at in draft.wakeups.items()),
        rest=rest,
        reasons=draft.reasons,
        faults=tuple(faults.items()),
    )


def _add_dependents(draft: Draft, dirty: Dirty, service_id: ServiceId, services: list[ServiceId]) -> None:
    services += dirty.mark_dependents(draft, service_id)


def _time_only_transaction(draft: Draft, dirty: Dirty) -> Transaction | None:
    """Return an empty transaction that only advances the cluster time, if tasks may have run long enough to count as stable,
    otherwise None. Health queries use the time of the last Raft log entry, so they would not notice otherwise.
    """
    return Transaction(now=draft.now) if dirty.stability_due and draft.time_advanced else None


def _deferred_work(draft: Draft) -> Wake | None:
    if not draft.more and not draft.unfilled:
        return None
    return Wake(services=tuple(draft.more), unfilled=tuple(draft.unfilled))


def _run_stage(draft: Draft, faults: dict[str, str], stage: str, work: Callable[[], None]) -> None:
    """Run one stage of the engine's pipeline.

    If it raises, undo its writes, keep those of the other stages, and emit one event for the error.
    """
    savepoint = draft.savepoint()
    try:
        work()
    except Exception as error:  # no error may stop the writer loop
        draft.rollback(savepoint)
        why = faults[stage] = describe_fault(error)
        if not any((event.kind, event.subject, event.message) == (FAULT, stage, why) for event in draft.events.values()):
            draft.event(FAULT, stage, why)


def _unfreeze(draft: Draft) -> None:
    """Resume reconciling all services that were halted (frozen) after an internal error, because the new leader may run a
    stackd version without that bug.
    """
    for service in [row for row in draft.services.values() if row.frozen]:
        draft.put(msgspec.structs.replace(service, frozen=""))


class _Guard:
    """Runs work for one service and catches any exception, so that other services are unaffected. The service is then marked as
    frozen, and skipped until it is changed or a new leader retries it.
    """

    def __init__(self, draft: Draft) -> None:
        self._draft = draft

    def __call__(self, service_id: ServiceId, work: Callable[[], None]) -> None:
        service = self._draft.services.get(service_id)
        if service is not None and service.frozen:
            return
        savepoint = self._draft.savepoint()
        try:
            work()
        except Exception as error:  # no error may stop the other services
            self._draft.rollback(savepoint)
            self._freeze(service_id, describe_fault(error))

    def _freeze(self, service_id: ServiceId, why: str) -> None:
        service = self._draft.services.get(service_id)
        if service is None:
            return
        self._draft.put(msgspec.structs.replace(service, frozen=why))
        known = self._draft.former(Service, service_id)
        if known is None or known.frozen != why:
            self._draft.event("service.frozen", service.name, why, stack=service.stack)
