"""Compares the answers of a service's two versions after an automatic revert (design/releases). No I/O.

A revert also returns services that haven't failed. Their old version may start and still be broken, as when it lacks the new
password of a database that stays. `Release.revert.compared` lists these services, and `Service.comparison` has the progress:

1. Nodes ask the tasks of both versions. No task is replaced before the new version has answered, and an old task that fails
   doesn't replace a new one that passes (`orchestrate.ready_requests`).
2. Once the revert's other services are back, a *round* of requests begins. Only its answers count against the old version.
3. If the old version keeps failing, the service gets a `failure`, and `reinstatement` takes over. Any other result ends the
   comparison, and the revert stands.

Unless a task of the new version passes at that time, its reinstatement is a *trial* beside the old tasks, where the service
allows that. A failed trial is undone. A service doesn't converge during a comparison, so the revert has no result yet.

A trial is an ordinary release, because a task outside any release would need an exception in the updater and the routes.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence, Set

from msgspec.structs import replace

from stackd.base.time import Instant, after
from stackd.engine.orchestrate.ready_requests import comparison_path
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.slots.ordering.start_order import reachable
from stackd.engine.slots.readiness import is_running_and_healthy
from stackd.engine.slots.releases.ready_answers import (
    answer_of,
    comparison_of,
    declared_path,
    is_compared_with_errors,
    ready_tasks,
)
from stackd.engine.slots.replacement_order import Outgoing, replacement_order
from stackd.engine.slots.rollout_state import active_rollout, current_rollout
from stackd.engine.slots.slots import is_live, is_lost, is_running, spec_of
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.model.outcomes import OutcomeState, ServiceOutcome
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.definitions import has_program
from stackd.engine.state.releases.history import rejected_stack
from stackd.engine.state.releases.records import settle_comparison
from stackd.engine.state.rollbacks import is_rolled_back
from stackd.engine.state.values.ready_checks import ERROR_WAIT, Comparison, ReadyAnswer
from stackd.engine.state.view import View
from stackd.engine.update.check_failures import describe_answer, failure_time
from stackd.engine.update.release_check import ANSWER_WAIT


def open_comparisons(draft: Draft, dirty: Dirty) -> None:
    """Begin the comparisons of this step's reverts. One that outlasts the reinstatement of another service gets a new round."""
    for release in filter(None, map(draft.releases.get, sorted(draft.changed(Release)))):
        if release.revert is None or draft.former(Release, release.key) is not None:
            continue
        for key in release.revert.compared:
            service = draft.service_named(f"{release.stack}_{key}")
            if service is None:
                continue
            if (earlier := comparison_of(service)) is not None:
                comparison = replace(earlier, asked_at=Instant(0), failure="")
            else:
                comparison = _new_comparison(draft, service, is_trial=key == release.revert.on_trial)
            draft.put(replace(service, comparison=comparison))
            dirty.mark([service.id])


def _new_comparison(view: View, service: Service, *, is_trial: bool) -> Comparison:
    comparison = Comparison(
        spec_version=service.submitted.spec_version, path=comparison_path(view, service), started_at=view.now
    )
    if is_trial and service.comparison is not None:  # the new version gets the request that the old one has failed
        return replace(comparison, path=service.comparison.path, asked_at=view.now, is_trial=True)
    return comparison


def advance_comparisons(draft: Draft, dirty: Dirty) -> None:
    """Advance the comparisons that this step may concern, and delete those that a deployment or a user has ended."""
    stacks = {service.stack for service in filter(None, map(draft.services.get, dirty.services)) if service.comparison}
    stacks.update(release.stack for release in filter(None, map(draft.releases.get, draft.changed(Release))))
    for service in list(_compared_services(draft, stacks)):
        advanced = _advance(draft, service)
        if advanced != service.comparison:
            draft.put(replace(service, comparison=advanced))
            dirty.mark([service.id])
            draft.more[service.id] = None  # the updater has already run in this step, so request another pass


def requeue_comparisons(draft: Draft) -> None:
    """Request another pass for each comparison that may be waiting for a service whose outcome has just changed."""
    progressed = {service.stack for service in filter(None, map(draft.services.get, draft.changed(ServiceOutcome)))}
    releases = {release.revision: release for stack in progressed for release in draft.stored_releases(stack)[-1:]}
    reverts = (release for release in releases.values() if release.revert is not None)
    stacks = {stack for release in reverts for stack in _reverted_together(draft, release)}
    for service in _compared_services(draft, stacks):
        draft.more[service.id] = None


def _compared_services(view: View, stacks: Set[str]) -> Iterator[Service]:
    for stack in sorted(stacks):
        yield from (service for service in view.services_of_stack(stack) if service.comparison is not None)


def _reverted_together(view: View, release: Release) -> Sequence[str]:
    revision = view.revisions.get(release.revision)
    if revision is None or not revision.changed:
        return (release.stack,)
    return revision.changed


def _advance(draft: Draft, service: Service) -> Comparison | None:
    """Return the comparison to store, or None if it is over."""
    key = service.name.removeprefix(f"{service.stack}_")
    history = draft.stored_releases(service.stack)
    if not history or (revert := history[-1].revert) is None or key not in revert.compared:
        return None
    if key == revert.on_trial and (has_lost_trial(draft, service) or is_rolled_back(draft, service)):
        return service.comparison  # `reinstatement` undoes the trial
    comparison = comparison_of(service)
    new_version = _rejected_version(draft, service)
    if comparison is not None and new_version is not None and not service.removing:
        advanced = _Judge(draft, service, new_version, comparison).advance(history[-1])
        if advanced is not None:
            return advanced
    settle_comparison(draft, history[-1], key)
    return None


def _rejected_version(view: View, service: Service) -> ServiceManifest | None:
    rejected = rejected_stack(view, service.stack)
    if rejected is None:
        return None
    return next((wanted for wanted in rejected.services if f"{service.stack}_{wanted.name}" == service.name), None)


def has_lost_comparison(service: Service) -> bool:
    comparison = comparison_of(service)
    return comparison is not None and bool(comparison.failure)


def has_lost_trial(view: View, service: Service) -> bool:
    """Return True if the version that a service has on trial has failed, or has been rolled back by its `failure_action`."""
    outcome = outcome_of(view, service)
    return outcome.cause is not None or outcome.rollback is not None


def needs_trial(view: View, service: Service) -> bool:
    """Return True if a service's old version has lost its comparison, and the new one can and must first show that it works."""
    comparison = comparison_of(service)
    new_version = _rejected_version(view, service)
    if comparison is None or not comparison.failure or new_version is None:
        return False
    still_serves = any(has_program(view, service, task.spec, new_version) for task in ready_tasks(view, service))
    if comparison.new_passes and still_serves:
        return False
    return _can_run_beside(view, service, new_version)


def _can_run_beside(view: View, service: Service, new_version: ServiceManifest) -> bool:
    updated = replace(service, settings=new_version.settings)
    outgoing = Outgoing(ready_tasks(view, service))
    return replacement_order(view, updated, spec_of(view, new_version.spec), outgoing=outgoing).starts_first


class _Judge:
    """Reads the answers of one service. Its *own* tasks are those of the old version or, in a trial, those of the new one."""

    def __init__(self, draft: Draft, service: Service, new_version: ServiceManifest, comparison: Comparison) -> None:
        self._draft = draft
        self._service = service
        self._new_version = new_version
        self._comparison = comparison
        self._tasks = list(_live_tasks(draft, service))
        self._own_tasks = [task for task in self._tasks if task.spec == service.spec]

    def advance(self, release: Release) -> Comparison | None:
        if self._comparison.failure:
            return self._comparison
        if self._comparison.is_trial:
            return self._judge_trial()
        new_tasks = [task for task in self._tasks if has_program(self._draft, self._service, task.spec, self._new_version)]
        self._comparison = replace(self._comparison, new_passes=self._new_version_passes(new_tasks))
        if not self._can_judge(release):
            return replace(self._comparison, asked_at=Instant(0))
        if not self._comparison.asked_at:
            # The time identifies the round, so it must differ from that of the first requests.
            return replace(self._comparison, asked_at=Instant(max(self._draft.now, self._comparison.started_at + 1)))
        new_answers = self._answers(new_tasks, self._comparison.asked_at)
        if new_answers and not self._comparison.new_passes:
            return None  # the new version is no better
        return self._judge_old_version()

    def _new_version_passes(self, tasks: Sequence[Task]) -> bool | None:
        """Return True if the new version has passed when it was last asked, or None while its first answer is awaited."""
        if answers := self._answers(tasks):
            return any(answer.passes for _, answer in answers)
        if self._comparison.new_passes is not None:
            return self._comparison.new_passes
        can_answer = any(is_running_and_healthy(self._draft, task) for task in tasks)
        if can_answer and not self._has_expired(after(self._comparison.started_at, ANSWER_WAIT)):
            return None
        return False

    def _can_judge(self, release: Release) -> bool:
        """Return True if the old version can be asked, and the other services of the revert are back."""
        draft = self._draft
        if self._service.next is not None:
            return False
        if not any(is_running(draft, task) or answer_of(draft, self._service, task) for task in self._own_tasks):
            return False
        # Its dependents may be waiting for it.
        ignored = {self._service.id, *(dependent.id for dependent in reachable(self._service, draft.dependents_of))}
        services = (service for stack in _reverted_together(draft, release) for service in draft.services_of_stack(stack))
        return not any(_is_returning(draft, service) for service in services if service.id not in ignored)

    def _judge_old_version(self) -> Comparison | None:
        """Judge the round. Without `x-stackd.ready` the request is a guess, so only 5xx counts as a failure."""
        answers = self._answers(self._own_tasks, self._comparison.asked_at)
        if not all(answer.fails for _, answer in answers):
            return None
        if not self._comparison.new_passes and not _can_run_beside(self._draft, self._service, self._new_version):
            return None
        if errors := [(task, answer) for task, answer in answers if answer.status]:
            return self._fail_when_due(errors, self._error_limit(errors))
        if not declared_path(self._service):
            is_over = bool(answers) or self._has_expired(after(self._comparison.asked_at, ERROR_WAIT))
            return None if is_over else self._comparison

        # A task that doesn't answer may be loading. As in a release, it has until the progress deadline.
        silent = list(_reported_answers(self._draft, self._service, self._own_tasks, self._comparison.asked_at))
        if not silent:  # a node reports even a timeout, so this says nothing about the task
            return None if self._has_expired(after(self._comparison.asked_at, ERROR_WAIT)) else self._comparison
        limit = max(self._service.settings.update.progress_deadline_ns, ERROR_WAIT)
        return self._fail_when_due(silent, after(self._comparison.asked_at, limit))

    def _judge_trial(self) -> Comparison | None:
        """End a trial once it has replaced the old tasks. A task that never answers fails at its update's deadline."""
        answers = self._answers(self._own_tasks, self._comparison.asked_at)
        if errors := [(task, answer) for task, answer in answers if answer.fails and answer.status]:
            return self._fail_when_due(errors, self._error_limit(errors))
        is_switching = current_rollout(self._draft, self._service) is not None or self._own_tasks != self._tasks
        if is_switching or not self._tasks:
            return self._comparison
        return None

    def _answers(self, tasks: Sequence[Task], since: int = 0) -> list[tuple[Task, ReadyAnswer]]:
        """Return the answers of `tasks`, except for the errors of those that may still be loading."""
        reported = _reported_answers(self._draft, self._service, tasks, since)
        return [
            (task, answer) for task, answer in reported if answer.status or answer.is_unasked or is_running(self._draft, task)
        ]

    def _error_limit(self, errors: Sequence[tuple[Task, ReadyAnswer]]) -> Instant:
        """Return the time until which 5xx is tolerated, as in a release. A revert needs a limit even if the file has none."""
        since = max(self._comparison.asked_at, min(answer.errors_since for _, answer in errors))
        return failure_time(self._service, since) or after(since, ERROR_WAIT)

    def _fail_when_due(self, failing: Sequence[tuple[Task, ReadyAnswer]], due: Instant) -> Comparison:
        if not self._has_expired(due):
            return self._comparison
        failure = min(describe_answer(self._service, task, answer) for task, answer in failing)
        return replace(self._comparison, failure=failure)

    def _has_expired(self, due: Instant) -> bool:
        """Return True if the time `due` has passed, and otherwise set a timer for it."""
        self._draft.wake(due, self._service.id)
        return due <= self._draft.now


def _is_returning(view: View, service: Service) -> bool:
    """Return True if a service of a revert has yet to get its old version, or to fail."""
    if service.iteration or service.removing:
        return False
    outcome = outcome_of(view, service)
    if outcome.state not in (OutcomeState.WAITING, OutcomeState.ROLLING):
        return False
    comparison = comparison_of(service)
    if comparison is None:
        return not outcome.has_converged
    if comparison.is_trial:
        return True
    # Two comparisons must not wait for each other, and a failing old task may be kept from replacing the new one.
    if is_compared_with_errors(view, service):
        return False
    return active_rollout(view, service) is not None


def _live_tasks(view: View, service: Service) -> Iterator[Task]:
    return (task for task in view.each_task_of_service(service.id) if is_live(task) and not is_lost(view, task))


def _reported_answers(
    view: View, service: Service, tasks: Sequence[Task], since: int = 0
) -> Iterator[tuple[Task, ReadyAnswer]]:
    for task in tasks:
        if (answer := answer_of(view, service, task, since)) is not None:
            yield task, answer
