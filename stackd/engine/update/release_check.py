"""Advances the release check, which fails a release that breaks a stack's `x-stackd.ready` request (design/releases).

`check_opening` opens the check and defines its terms. In short, the *asked* services declare the request, and the *tiers* are
the services that the release changes. Nodes send the requests, and `engine.step` calls `advance_release_checks` to judge the
answers.

    BEFORE      The old tasks are asked, and no task is replaced yet. A service that passes now is required to pass later.
    SWITCHING   The tiers are updated. A required service's update fails if a new task keeps answering 5xx.
    AFTER       All ready tasks are asked again, because a new `db` can break an unchanged `web`. The tiers are *rejected* if a
                required service has answers, and all of them keep failing. The deployment stays open meanwhile.
    IDLE        Only rejected and *stuck* (failed or paused) tiers are left. If such a tier continues, the check begins again.

Setting `asked_at` begins a new *round* of requests, in which earlier answers don't count.

The AFTER round can't be a part of each tier's update. If a release changes `db` and `web`, the update of `web` waits until the
update of `db` has completed, so `db` can't wait for an answer from the new `web`. The check is therefore stored with the stack.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import partial
from typing import assert_never

from msgspec.structs import replace

from stackd.base.ids import ServiceId
from stackd.base.time import SECOND, Duration, Instant, after
from stackd.engine.slots.health import ConditionKind, service_condition
from stackd.engine.slots.ordering.start_order import dependencies_of, reachable
from stackd.engine.slots.readiness import ready_at
from stackd.engine.slots.releases.ready_answers import answer_of, is_leaving, ready_tasks
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Stack, Task
from stackd.engine.state.model.outcomes import OutcomeState, ServiceOutcome
from stackd.engine.state.rollbacks import is_rolled_back
from stackd.engine.state.values.ready_checks import ERROR_WAIT, CheckPhase, ReadyAnswer, Rejection, ReleaseCheck
from stackd.engine.state.view import View
from stackd.engine.update.check_failures import (
    describe_answer,
    fail_switched_tier,
    fail_update,
    failure_time,
    find_failing_task,
    has_replaced_tasks,
)
from stackd.engine.update.check_opening import asked_services, begin_check, put_check

ANSWER_WAIT = Duration(10 * SECOND)
"""Longest wait for the answers of old tasks, and of services that aren't required to pass. Neither can fail a release, and an
old version that hangs must not hold up its fix.
"""


def advance_release_checks(draft: Draft, dirty: Dirty) -> None:
    """Advance the checks of the stacks in which this step has reconciled a service."""
    for stack, check in _checks_of(draft, list(dirty.services)):
        advanced = _StackCheck(draft, stack, check).advance()
        for service_id in put_check(draft, dirty, stack, advanced):
            draft.more[service_id] = None  # the updater has already run in this step, so request another pass


def requeue_release_checks(draft: Draft) -> None:
    """Request another pass for each tier that has just got stuck or has continued.

    Outcomes are recorded after `advance_release_checks`, so the check hasn't seen that change.
    """
    changed = draft.changed(ServiceOutcome)
    for _, check in _checks_of(draft, changed):
        for id in check.tiers:
            if id not in changed:
                continue
            was_stuck = _is_stuck_outcome(draft.former(ServiceOutcome, id))
            is_stuck = _is_stuck_outcome(draft.outcomes.get(id))
            if was_stuck != is_stuck:
                draft.more[id] = None


def restart_rounds(draft: Draft) -> None:
    """Ask all tasks again, because their answers may have changed while there was no leader."""
    for stack in list(draft.stacks.values()):
        check = stack.release_check
        if check is not None and check.phase is not CheckPhase.IDLE:
            draft.put(replace(stack, release_check=replace(check, asked_at=draft.now)))
    for service in list(draft.services.values()):
        if service.comparison is not None and service.comparison.asked_at:
            draft.put(replace(service, comparison=replace(service.comparison, asked_at=draft.now)))


def _checks_of(draft: Draft, ids: Iterable[str]) -> list[tuple[Stack, ReleaseCheck]]:
    """Return the open checks of the stacks that have the services `ids`, including services that this step has deleted."""
    services = filter(None, (draft.services.get(id) or draft.former(Service, id) for id in ids))
    stacks = filter(None, map(draft.stacks.get, sorted({service.stack for service in services})))
    return [(stack, stack.release_check) for stack in stacks if stack.release_check is not None]


class _StackCheck:
    """Advances one stack's check. The method of each phase returns the record to store, or None if the check is over.

    `_check.tiers` has the IDs of all tiers. `_existing_tiers` has their `Service` records, and so lacks the services that the
    release has already deleted.
    """

    def __init__(self, draft: Draft, stack: Stack, check: ReleaseCheck) -> None:
        self._draft = draft
        self._asked = asked_services(draft, stack)
        existing = list(filter(None, map(draft.services.get, check.tiers)))
        # A tier that has rolled back is no longer part of the release.
        rolled_back = {tier.id for tier in existing if is_rolled_back(draft, tier) and not tier.removing}
        self._existing_tiers = [tier for tier in existing if tier.id not in rolled_back]
        self._check = replace(check, tiers=tuple(id for id in check.tiers if id not in rolled_back))
        self._check = replace(self._check, rejection=self._remaining_rejection(check.rejection))

    def advance(self) -> ReleaseCheck | None:
        if not self._asked or not self._check.tiers:
            return None
        match self._check.phase:
            case CheckPhase.BEFORE:
                return self._ask_old_version()
            case CheckPhase.SWITCHING:
                return self._watch_switches()
            case CheckPhase.AFTER:
                return self._ask_again()
            case CheckPhase.IDLE:
                return self._watch_stuck_tiers()
            case other:
                assert_never(other)

    def _ask_old_version(self) -> ReleaseCheck:
        """Wait briefly for the answers of the old tasks, and then let the updates begin."""
        if any(self._awaits_answer(service) for service in self._asked):
            return self._check
        return self._watch_switches()

    def _watch_switches(self) -> ReleaseCheck:
        """Fail the updates whose new tasks keep answering 5xx. Begin the AFTER round once no tier is switching any more."""
        draft = self._draft
        required = {service.id for service in self._asked if self._has_old_version_passed(service)}
        for service in self._asked:
            if service.id not in required:
                continue
            failing = find_failing_task(draft, service)
            if failing is None or not self._has_expired(failing.due, service):
                continue
            if self._has_unrelated_outage(service):
                required.remove(service.id)  # the release isn't to blame
            else:
                fail_update(draft, service, failing)
                draft.more[service.id] = None
        check = replace(self._check, phase=CheckPhase.SWITCHING, required=tuple(sorted(required)))
        if not all(_is_stuck(draft, tier) or _has_switched(draft, tier) for tier in self._existing_tiers):
            return check
        # The time identifies the round, so it must advance even if the first round began in this step.
        asked_at = Instant(max(draft.now, check.asked_at + 1))
        return replace(check, phase=CheckPhase.AFTER, asked_at=asked_at)

    def _ask_again(self) -> ReleaseCheck | None:
        """Judge the AFTER round. Reject the release if all answers of a required service still fail at the time limit.

        A service without ready tasks, or without any answer, causes no rejection.
        """
        check = self._check
        stuck = {tier.id for tier in self._existing_tiers if _is_stuck(self._draft, tier)}
        if stuck.issuperset(check.tiers):
            return self._idle_or_done(stuck, check.rejection)  # no tier has switched, so there is nothing to judge
        is_waiting = False
        for service in self._asked:
            if service.id not in check.required:
                # This service's old version didn't pass, so a failing answer leads only to a warning.
                if self._awaits_answer(service):
                    is_waiting = True
                continue
            answers = self._answers(service, check.asked_at)
            if not answers:
                continue  # the service has no ready task to ask
            received = [(task, answer) for task, answer in answers if answer is not None]
            if not received:
                # A node reports even a timeout, so a silent node is no evidence against the release.
                if not self._has_expired(after(check.asked_at, ERROR_WAIT), service):
                    is_waiting = True
                continue
            if not all(answer.fails for _, answer in received):
                continue
            if self._has_expired(failure_time(service, check.asked_at, self._existing_tiers), service):
                cause = min(describe_answer(service, task, answer) for task, answer in received)
                rejection = self._reject(service, f"since the switch, {cause}")
                return self._idle_or_done(stuck, rejection)
            is_waiting = True
        if is_waiting:
            return check
        return self._idle_or_done(stuck, check.rejection)

    def _watch_stuck_tiers(self) -> ReleaseCheck | None:
        """Stay idle until a tier continues, as after `stackd service resume`, and then begin the check again."""
        check = self._check
        rejected = check.rejection.tiers if check.rejection is not None else ()
        if all(tier.id in rejected or _is_stuck(self._draft, tier) for tier in self._existing_tiers):
            return self._idle_or_done((tier.id for tier in self._existing_tiers), check.rejection)
        return begin_check(self._draft, check, released=set())  # the same tiers, since nothing new was released

    def _idle_or_done(self, stuck: Iterable[ServiceId], rejection: Rejection | None) -> ReleaseCheck | None:
        """Return the idle check of the tiers that may continue later, or None if there are none."""
        tiers = set(stuck)
        if rejection is not None:
            tiers.update(rejection.tiers)
        if not tiers:
            return None
        return replace(self._check, phase=CheckPhase.IDLE, tiers=tuple(sorted(tiers)), rejection=rejection)

    def _reject(self, asked: Service, cause: str) -> Rejection:
        """Take the failure action of the tiers whose tasks the release has replaced, and return the rejection."""
        changed = [tier for tier in self._existing_tiers if not tier.iteration and not tier.removing]
        replaced = [tier for tier in changed if has_replaced_tasks(self._draft, self._check, tier)]
        for tier in replaced:
            fail_switched_tier(self._draft, tier, cause)
        # A release that replaced no tasks is blamed on the tiers that it changed in other ways. If it has only run jobs or
        # removed services, the asked service bears the failure. `_idle_or_done` then lists that service among the tiers,
        # although the release hasn't changed it.
        blamed = replaced or changed or [asked]
        return Rejection(asked=asked.id, cause=cause, tiers=tuple(tier.id for tier in blamed))

    def _remaining_rejection(self, rejection: Rejection | None) -> Rejection | None:
        """Return a rejection without the tiers that have rolled back, or None if the failed request passes again."""
        if rejection is None:
            return None
        asked = next((service for service in self._asked if service.id == rejection.asked), None)
        tiers = tuple(id for id in rejection.tiers if id in self._check.tiers)
        if asked is None or not tiers:
            return None
        answers = (answer for _, answer in self._answers(asked, self._check.asked_at))
        if any(answer is not None and answer.passes for answer in answers):
            return None
        return replace(rejection, tiers=tiers)

    def _answers(self, service: Service, since: Instant) -> list[tuple[Task, ReadyAnswer | None]]:
        """Return each ready task of a service with its answer in the round that began at `since`, or with None."""
        return [(task, answer_of(self._draft, service, task, since)) for task in ready_tasks(self._draft, service)]

    def _old_answers(self, service: Service) -> list[ReadyAnswer]:
        """Return the present answers of the tasks that served before the release."""
        since = self._check.asked_at
        return [answer for task, answer in self._answers(service, since) if answer and ready_at(self._draft, task) <= since]

    def _has_old_version_passed(self, service: Service) -> bool:
        return service.id in self._check.required or any(answer.passes for answer in self._old_answers(service))

    def _has_unrelated_outage(self, service: Service) -> bool:
        """Return True if the old tasks fail by now too, and the release changes none of their dependencies other than jobs."""
        answers = self._old_answers(service)
        needed = reachable(service, partial(dependencies_of, self._draft))
        if any(dependency.id in self._check.tiers and not dependency.iteration for dependency in needed):
            return False
        return bool(answers) and all(answer.fails for answer in answers)

    def _awaits_answer(self, service: Service) -> bool:
        """Return True if no task of a service has passed in this round, and one may still answer in time."""
        answers = [answer for _, answer in self._answers(service, self._check.asked_at)]
        if None not in answers:
            return False
        if any(answer is not None and answer.passes for answer in answers):
            return False
        return not self._has_expired(after(self._check.asked_at, ANSWER_WAIT), service)

    def _has_expired(self, due: Instant, service: Service) -> bool:
        """Return True if the time `due` has passed, and otherwise set a timer for it. A time of 0 means never."""
        self._draft.wake(due, service.id)  # does nothing unless `due` is in the future
        return 0 < due <= self._draft.now


def _has_switched(view: View, tier: Service) -> bool:
    """Return True if nothing but the check keeps a tier from converging."""
    if tier.removing:
        # The check waits until a removed service is gone, unless the service must stay for a handover of host names.
        return not is_leaving(view, tier)
    # `underway` counts the tasks that have yet to start or, in a job, to complete.
    if active_rollout(view, tier) is not None or view.ledger.underway.count(tier.id):
        return False
    condition = service_condition(view, tier)
    return condition is None or condition.kind is ConditionKind.READY


def _is_stuck(view: View, tier: Service) -> bool:
    """Return True if a tier's newest version has failed or is paused."""
    outcome = view.outcomes.get(tier.id)
    if outcome is None or outcome.spec_version != tier.submitted.spec_version:
        return False
    return _is_stuck_outcome(outcome)


def _is_stuck_outcome(outcome: ServiceOutcome | None) -> bool:
    return outcome is not None and outcome.state in (OutcomeState.FAILED, OutcomeState.PAUSED)
