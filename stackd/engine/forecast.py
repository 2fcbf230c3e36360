"""Dry run of the engine on a copy of the state, to predict the steps of a change, their order and their duration.

No logic is duplicated: `step` decides and the store applies. Tasks go through the `task_state` state machine with the durations
in `TaskTimings` instead of on real nodes. Every task is assumed to start; `failure_forecast` assumes otherwise.
"""

from __future__ import annotations

import hashlib
import heapq
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, field

import msgspec
from msgspec.structs import replace

from stackd.base.ids import NodeId, ServiceId, TaskId
from stackd.base.time import HOUR, MILLISECOND, SECOND, Duration, Instant, after
from stackd.engine.admit.admission import admit
from stackd.engine.admit.inputs import (
    Input,
    JudgeCanary,
    PauseService,
    RecordRestore,
    Rejected,
    Reply,
    ReportCheckpoint,
    ReportSurvey,
    ReportTasks,
    Wake,
)
from stackd.engine.forecast_mirrors import assumed_reports
from stackd.engine.orchestrate.served_ports import awaited_ports
from stackd.engine.slots.jobs.attempts import is_finishing
from stackd.engine.slots.ordering.update_order import update_blockers
from stackd.engine.slots.readiness import has_health_check
from stackd.engine.slots.releases.ready_answers import declared_path, ready_tasks
from stackd.engine.slots.restart_policy import restart_policy_of
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slots import is_lost, spec_of
from stackd.engine.slots.volumes.reported_data import assumed_data, shared_folders
from stackd.engine.state.dirty import PREVIEWS, Dirty
from stackd.engine.state.draft import drafting
from stackd.engine.state.mirrors.waits import is_connected
from stackd.engine.state.model import Service, Stack, Task
from stackd.engine.state.model.outcomes import Cause, CauseKind, ServiceOutcome
from stackd.engine.state.services.task_waits import (
    VOLUME_UNCHECKED,
)
from stackd.engine.state.status import Rollout, TaskStatus, VolumeBackup
from stackd.engine.state.store import Store, Transaction, View
from stackd.engine.state.task_state import Step, TaskState, is_terminal, next_step
from stackd.engine.state.values import ACTIVE, SYSTEM, NodeState
from stackd.engine.state.values.canary import CanaryPhase, CanaryVerdict
from stackd.engine.state.values.data_identity import (
    TargetSurvey,
)
from stackd.engine.state.values.ready_checks import CheckPhase, ReadyAnswer
from stackd.engine.state.volumes.missing_volumes import open_restores
from stackd.engine.state.volumes.restore_history import (
    awaits_survey,
    survey_of,
    undecided_volumes,
    unsurveyed_targets,
)
from stackd.engine.step import step
from stackd.engine.update.check_opening import asked_services
from stackd.engine.update.early_checks import expected_check_interval, first_check_delay
from stackd.spec.stack import DependencyCondition, RestartCondition

EVENTS_MAX = 50_000
"""Maximum number of engine runs in the simulated deployment behind `stackd plan`, so that planning ends for any stack file."""

SCANNED_TASKS_MAX = 20_000_000
"""Maximum number of task records that the simulated deployment behind `stackd plan` may scan, which is about one minute of
work.

Each engine run scans all tasks of the affected jobs, so the cost of a job is quadratic in its number of runs.
"""

SCANNED_TASKS_PER_REPORT = 20
"""Estimated number of task records that the engine scans per status report of a service that is not a job. Used to limit the
work of a simulated deployment.
"""

HORIZON = Duration(24 * HOUR)
"""Maximum simulated time that the dry run of a deployment covers."""


class TaskTimings(msgspec.Struct, frozen=True):
    """Durations that a simulated deployment assumes for task operations on a node, with images already pulled. `run_ns` is a
    guess for one run of a job.
    """

    prepare_ns: Duration = Duration(300 * MILLISECOND)
    start_ns: Duration = Duration(400 * MILLISECOND)
    stop_ns: Duration = Duration(300 * MILLISECOND)
    run_ns: Duration = Duration(5 * SECOND)

    def duration_of(self, operation: Step) -> Duration:
        """Return the assumed duration of a task operation, or 0 if it has none."""
        taken = {Step.PREPARE: self.prepare_ns, Step.START: self.start_ns, Step.STOP: self.stop_ns, Step.WAIT: self.run_ns}
        return taken.get(operation, Duration(0))


CREATED = "created"
RUNNING = "running"
STOPPED = "stopped"


class ForecastEvent(msgspec.Struct, frozen=True):
    """A task event that a simulated deployment predicts, as shown by `stackd plan`. `action` is "created", "running" or
    "stopped".
    """

    after: Duration
    service_id: ServiceId
    task: Task
    action: str
    reason: str = ""


@dataclass(slots=True)
class Forecast:
    """The predicted result of a change, from simulating it on a copy of the cluster state.

    `view` is the final state, in which the change may have been reverted. `submitted` is the state right after the commands.
    `failures` has the first new failure of each service, oldest first. `lowest` is the minimum number of running tasks of each
    service in which a task started or ended. `waits` gives the reason for each service that waits for a dependency. `complete`
    is False if a limit was reached before the state settled.
    """

    replies: tuple[Reply, ...]
    view: View
    submitted: Store | None = None
    failures: dict[ServiceId, Cause] = field(default_factory=dict)
    moments: list[ForecastEvent] = field(default_factory=list)
    lowest: dict[ServiceId, int] = field(default_factory=dict)
    settled_after: dict[ServiceId, Duration] = field(default_factory=dict)
    waits: dict[ServiceId, str] = field(default_factory=dict)
    complete: bool = True


class CountedEntropy:
    """Deterministic replacement for the random number generator, so that a simulated deployment always generates the same task
    IDs.
    """

    def __init__(self, seed: bytes) -> None:
        self._seed = seed
        self._count = 0

    def getrandbits(self, k: int, /) -> int:
        self._count += 1
        number = int.from_bytes(hashlib.sha256(b"%b %d" % (self._seed, self._count)).digest(), "big")
        return number & ((1 << k) - 1)


_STATE_AFTER = {
    Step.ACCEPT: TaskState.PREPARING,
    Step.PREPARE: TaskState.READY,
    Step.START: TaskState.RUNNING,
    Step.STOP: TaskState.SHUTDOWN,
    Step.WAIT: TaskState.COMPLETE,
}
"""Task state that results from each agent operation. WAIT applies only to jobs, since other tasks keep running."""


class _MirrorLook:
    """The moment at which the nodes look at their mirrors. Their reports are made only then, so that none is outdated."""


_Event = (
    Wake | ReportTasks | ReportCheckpoint | TaskStatus | JudgeCanary | PauseService | ReportSurvey | RecordRestore | _MirrorLook
)


class ForecastRun:
    """A simulated deployment in progress: a copy of the cluster state, the queue of future events, and the results so far.

    `_expected` holds the next status that each task's node will report. A queued report that is no longer expected, because the
    task was stopped in the meantime, is skipped. A run on the result of another needs its own `seed`, or it repeats its IDs.
    """

    def __init__(self, store: Store, start: Instant, timings: TaskTimings, seed: bytes = b"forecast") -> None:
        self._store = store
        self._start = start
        self._timings = timings
        self._entropy = CountedEntropy(seed)
        self._events: list[tuple[Instant, int, _Event]] = []
        self._order = 0
        self._expected: dict[TaskId, TaskStatus] = {}
        self._reasons: dict[str, str] = {}
        self._records: Counter[ServiceId] = Counter()
        self._running: Counter[ServiceId] = Counter()
        self._scanned = 0
        self._image_checks: dict[ServiceId, Duration] = {}
        self._shared_folders: set[str] = set()
        self._connected: set[NodeId] = set()
        self._is_look_due = False
        self.result = Forecast(replies=(), view=store.view)

    def begin(self, inputs: Sequence[Input]) -> Forecast:
        """Run one engine step on the given commands, without simulating how the nodes react."""
        self.result.replies = self._decide(inputs, self._start)
        self.result.submitted = self._store
        self.result.complete = False
        return self.result

    def run(self, inputs: Sequence[Input], abandoned: Callable[[], bool], *, keeps_submitted: bool = False) -> Forecast:
        """Simulate the commands until the cluster has settled. `keeps_submitted` costs a copy of the state."""
        now = self._start
        self._shared_folders = shared_folders(self._store.view, self._store.view.services.values())
        self._image_checks = _image_checks(self._store.view)
        self._connected = {node.id for node in self._store.view.nodes.values() if is_connected(self._store.view, node.id)}
        for task in self._store.view.tasks.values():
            self._records[task.service_id] += 1
            self._running[task.service_id] += _runs(self._store.view, task)
            self._expect_report(task, now)
        for stack in self._store.view.stacks.values():
            self._expect_checkpoint(stack, now)
            self._expect_answers(stack, now)
        for rollout in self._store.view.rollouts.values():
            self._expect_verdict(rollout, now)
        _, *replies = self._decide((Wake(services=tuple(_services_with_deadlines(self._store.view))), *inputs), now)
        self.result.replies = tuple(replies)
        if keeps_submitted:
            self.result.submitted = self._store.fork()
        for _ in range(EVENTS_MAX):
            if not self._events:
                return self.result
            now = self._events[0][0]
            if self._is_over(now) or self._scanned > SCANNED_TASKS_MAX or abandoned():
                break
            self._decide(self._take_due(now), now)
        self.result.complete = False
        return self.result

    def _is_over(self, now: Instant) -> bool:
        return now - self._start > HORIZON

    def _outcome(self, task: Task, operation: Step) -> tuple[TaskState, Duration] | None:
        """Return the state that a node reports after an operation on a task and how long that takes, if it ends."""
        if operation not in _STATE_AFTER or (operation is Step.WAIT and not _is_meant_to_exit(self._store.view, task)):
            return None
        duration, service = self._timings.duration_of(operation), self._store.view.services.get(task.service_id)
        if operation is Step.WAIT and service is not None and service.settings.job_timeout_ns:
            duration = Duration(min(duration, service.settings.job_timeout_ns // 2))  # jobs are assumed to complete
        if operation is Step.START and not task.iteration:
            duration = Duration(duration + self._readiness_delay(task))
        return _STATE_AFTER[operation], duration

    def _readiness_delay(self, task: Task) -> Duration:
        """Return the least time from a task's start until it is ready: its first health check, or its loading time."""
        view = self._store.view
        if interval := self._check_interval(task):
            return first_check_delay(view, task, interval)
        service = view.services.get(task.service_id)
        if service is None or (awaited := awaited_ports(view, service, task)) is None:
            return Duration(0)
        return awaited.loading_ns

    def _check_interval(self, task: Task) -> Duration:
        """Return the interval of a task's health check, or 0. A new image is assumed to have the check of the running one."""
        of_image = self._image_checks.get(task.service_id, Duration(0))
        return expected_check_interval(spec_of(self._store.view, task.spec), of_image)

    def _take_due(self, now: Instant) -> list[Input]:
        inputs: list[Input] = []
        services: set[ServiceId] = set()
        while self._events and self._events[0][0] <= now:
            event = heapq.heappop(self._events)[2]
            if isinstance(event, Wake):
                inputs.append(event)
                services.update(event.services, event.unfilled)
            elif isinstance(event, _MirrorLook):
                self._is_look_due = False
                inputs += assumed_reports(self._store.view, self._connected)
            elif not isinstance(event, TaskStatus):
                inputs.append(event)
            elif self._expected.get(event.id) is event and (task := self._store.view.tasks.get(event.id)) is not None:
                inputs.append(ReportTasks(node_id=task.node_id, statuses=(event,)))
                services.add(task.service_id)
        self._scanned += sum(self._scan_cost(service) for service in services)
        return inputs

    def _scan_cost(self, service_id: ServiceId) -> int:
        service = self._store.view.services.get(service_id)
        if service is not None and active_rollout(self._store.view, service) is not None:
            return SCANNED_TASKS_PER_REPORT + self._records[service_id]
        return self._records[service_id] if service is not None and service.iteration else SCANNED_TASKS_PER_REPORT

    def _decide(self, inputs: Sequence[Input], now: Instant) -> tuple[Reply, ...]:
        decision = step(self._store.view, inputs, now, self._entropy)
        self._reasons.update(decision.reasons)
        if decision.transaction is not None:
            self._apply(decision.transaction, now)
        for at, service in decision.wakeups:
            if service != PREVIEWS:  # the expiry of a preview is no part of its rollout
                self._push(at, Wake(services=(service,), whole=False))
        if decision.rest is not None:
            self._push(now, decision.rest)
        return decision.replies

    def _push(self, at: Instant, event: _Event) -> None:
        self._order += 1
        heapq.heappush(self._events, (at, self._order, event))

    def _apply(self, transaction: Transaction, now: Instant) -> None:
        """Apply a transaction to the simulated cluster state, record the tasks that it creates, starts and stops, and queue the
        status reports that the nodes would send.
        """
        view = self._store.view
        task_events = list(_task_events(view, transaction))
        for service_id, cause in _new_failures(view, transaction):
            self.result.failures.setdefault(service_id, cause)
        self._store.apply_decoded(self._store.index + 1, transaction)
        completed = {row.id for row in transaction.puts if isinstance(row, TaskStatus) and row.state is TaskState.COMPLETE}
        for task, action in task_events:
            passed = Duration(now - self._start)
            reason = "it has completed" if task.id in completed else self._reasons.get(task.id, "")
            self.result.moments.append(ForecastEvent(passed, task.service_id, task, action, reason))
            self.result.settled_after[task.service_id] = passed
        self._count(task_events)
        if view.mirrors and not self._is_look_due:
            self._is_look_due = True
            self._push(after(now, self._timings.prepare_ns), _MirrorLook())
        for row in transaction.puts:
            if isinstance(row, Service) and (not row.removing or is_finishing(row)) and (found := update_blockers(view, row)):
                self.result.waits.setdefault(row.id, found[0].condition)
            if isinstance(row, Stack):
                self._expect_checkpoint(row, now)
                self._expect_answers(row, now)
            if isinstance(row, Rollout):
                self._expect_verdict(row, now)
            if isinstance(row, TaskStatus) and row.reason == VOLUME_UNCHECKED:
                self._expect_surveys(now)
            task_id = row.id if isinstance(row, Task | TaskStatus) else None
            if task_id is not None and (present := view.tasks.get(task_id)) is not None:
                self._expect_report(present, now)

    def _count(self, task_events: Sequence[tuple[Task, str]]) -> None:
        """Update the lowest number of running tasks that each service has had in the simulation. A transaction is atomic, so
        only the count after all its `task_events` matters.
        """
        before = {task.service_id: self._running[task.service_id] for task, _ in task_events}
        for task, action in task_events:
            self._records[task.service_id] += action == CREATED
            self._running[task.service_id] += (action == RUNNING) - (action == STOPPED)
        for service, count in before.items():
            self.result.lowest[service] = min(self.result.lowest.get(service, count), self._running[service])

    def _expect_checkpoint(self, stack: Stack, now: Instant) -> None:
        """Queue the snapshots that a stack's update waits for, assuming that they take as long as a job."""
        if (pending := stack.data.pending) is not None:
            report = ReportCheckpoint(stack=stack.name, at=pending.at, volumes=pending.volumes)
            self._push(after(now, self._timings.run_ns), report)

    def _expect_answers(self, stack: Stack, now: Instant) -> None:
        """Queue the answers to `x-stackd.ready` that a release waits for, assuming that they pass at once."""
        view = self._store.view
        check = stack.release_check
        if check is None or check.phase not in (CheckPhase.BEFORE, CheckPhase.AFTER):
            return
        for service in asked_services(view, stack):
            answer = ReadyAnswer(path=declared_path(service), asked_at=check.asked_at, status=200)
            for task in ready_tasks(view, service):
                self._push(now, ReportTasks(node_id=task.node_id, statuses=(replace(view.status_of(task.id), answer=answer),)))

    def _expect_verdict(self, rollout: Rollout, now: Instant) -> None:
        """In a simulated deployment, queue the end of a canary. The simulation assumes that the canary passes, and that a user
        then continues the update at once.
        """
        canary, service = rollout.canary, self._store.view.services.get(rollout.service_id)
        if canary is not None and canary.phase is CanaryPhase.OBSERVING:
            passed = JudgeCanary(
                service_id=rollout.service_id, generation=rollout.generation, verdict=CanaryVerdict.PASSED, result=""
            )
            self._push(max(now, canary.until), passed)
        elif canary is not None and canary.phase is CanaryPhase.WAITING and service is not None:
            self._push(now, PauseService(name=service.name, principal=SYSTEM, resume=True))

    def _expect_surveys(self, now: Instant) -> None:
        """Queue the answers of the backup targets that new volumes wait for, assuming that they hold what they last held, and
        that every restore succeeds.
        """
        view = self._store.view
        for one in (one for one in open_restores(view) if not one.error):
            self._push(now, RecordRestore(name=one.volume, node=one.node_id, backup=VolumeBackup(target=""), principal=SYSTEM))
        awaited = {one.target for one in undecided_volumes(view) if awaits_survey(view, one)}
        needs_answer = unsurveyed_targets(view)
        for target in sorted(awaited | needs_answer):
            last = survey_of(view, target) or TargetSurvey(target=target, at=now)
            error = last.error if target in awaited else ""
            self._push(now, ReportSurvey(survey=msgspec.structs.replace(last, at=view.now, error=error)))

    def _expect_report(self, task: Task, now: Instant) -> None:
        """Queue the status report that a node would send after its next operation on the task, if there is one."""
        view = self._store.view
        status, node = view.status_of(task.id), view.node_statuses.get(task.node_id)
        outcome = self._outcome(task, next_step(status.state, task.desired))
        if status.unconfirmed_ns and status.state is TaskState.RUNNING:
            status = msgspec.structs.replace(status, unconfirmed_ns=Duration(0))
            outcome = outcome or (status.state, Duration(0))
        is_ready = node is not None and node.state is NodeState.READY
        if not is_ready or status.state < TaskState.ASSIGNED or outcome is None:
            self._expected.pop(task.id, None)
            return
        (state, duration), expected = outcome, self._expected.get(task.id)
        if expected is None or expected.state is not state:
            if state is TaskState.RUNNING:
                status = msgspec.structs.replace(status, check_interval_ns=self._check_interval(task))
            if status.state < TaskState.READY <= state <= TaskState.RUNNING:
                status = msgspec.structs.replace(status, data=assumed_data(view, task, self._shared_folders))
            report = self._expected[task.id] = msgspec.structs.replace(status, state=state, message="forecast")
            self._push(after(now, duration), report)


def _image_checks(view: View) -> dict[ServiceId, Duration]:
    """Return the interval of each running service's health check, if that comes from its image."""
    return {
        task.service_id: status.check_interval_ns
        for status in view.statuses.values()
        if status.check_interval_ns and status.state is TaskState.RUNNING
        if (task := view.tasks.get(status.id)) and (row := view.specs.get(task.spec)) and not has_health_check(row.spec)
    }


def _is_meant_to_exit(view: View, task: Task) -> bool:
    """Return True for the task of a job, or of a service whose completion another one awaits."""
    service = view.services.get(task.service_id)
    if task.iteration or service is None or restart_policy_of(view, task).condition is RestartCondition.ANY:
        return bool(task.iteration)
    return any(
        one.condition is DependencyCondition.COMPLETED and view.full_service_name(user.stack, one.service) == service.name
        for user in view.dependents_of(service)
        for one in user.submitted.settings.depends_on
    )


def _services_with_deadlines(view: View) -> Iterator[ServiceId]:
    """Yield the services that may be waiting for a timer, such as an update delay. Timers are not stored, so a simulation
    reconciles these services first to set them again.
    """
    yield from (rollout.service_id for rollout in view.rollouts.values() if rollout.state in ACTIVE)
    yield from {task.service_id: None for task in view.replacement_tasks()}
    yield from (service.id for service in view.services.values() if service.settings.depends_on)


def _runs(view: View, task: Task) -> bool:
    """Return True for a running task, unless that is only the last report of a host that has died."""
    return view.status_of(task.id).state is TaskState.RUNNING and not is_lost(view, task)


def _task_events(before: View, transaction: Transaction) -> Iterator[tuple[Task, str]]:
    """Yield the tasks that a transaction creates, starts or stops, each with the action."""
    tasks = {row.id: row for row in transaction.puts if isinstance(row, Task)}
    for row in transaction.puts:
        if isinstance(row, Task) and row.id not in before.tasks:
            yield row, CREATED
        elif isinstance(row, TaskStatus) and (task := tasks.get(row.id) or before.tasks.get(row.id)) is not None:
            ran = _runs(before, task)
            if row.state is TaskState.RUNNING and not ran:
                yield task, RUNNING
            elif is_terminal(row.state) and ran:
                yield task, STOPPED
    for table, key in transaction.deletes:
        gone = before.tasks.get(key) if table == "tasks" else None
        if gone is not None and _runs(before, gone):
            yield gone, STOPPED


def _new_failures(before: View, transaction: Transaction) -> Iterator[tuple[ServiceId, Cause]]:
    """Yield the services whose own change fails in a transaction, each with the cause."""
    for row in transaction.puts:
        if isinstance(row, Rollout) and row.cause:
            rollout = before.rollouts.get(row.service_id)
            service = before.services.get(row.service_id)
            if service is not None and (rollout is None or rollout.cause != row.cause):
                yield row.service_id, Cause(kind=CauseKind.UPDATE_FAILED, service=service.name, detail=row.cause)
        elif isinstance(row, ServiceOutcome) and row.cause is not None and row.cause.kind is not CauseKind.DEPENDENCY:
            outcome = before.outcomes.get(row.service_id)
            if outcome is None or (outcome.spec_version, outcome.cause) != (row.spec_version, row.cause):
                yield row.service_id, row.cause


def is_admitted(store: Store, inputs: Sequence[Input]) -> bool:
    """Return True if none of the commands would be refused. No task is planned, and `store` stays as it is."""
    with drafting(store.view, store.view.now, CountedEntropy(b"version %d" % store.view.version)) as draft:
        return not any(isinstance(admit(draft, Dirty(), one), Rejected) for one in inputs)


def forecast(
    store: Store,
    inputs: Sequence[Input],
    now: Instant,
    timings: TaskTimings | None = None,
    abandoned: Callable[[], bool] = lambda: False,
    *,
    ahead: bool = True,
) -> Forecast:
    """Predict which tasks the commands in `inputs` create, start and stop, and when, by simulating the cluster from time `now`.

    If `ahead` is False, only apply the commands, without simulating the nodes. `store` is modified, so pass a copy of the live
    store. `abandoned` is called repeatedly, and the simulation stops early when it returns True.
    """
    if ahead:
        return ForecastRun(store, now, timings or TaskTimings()).run(inputs, abandoned, keeps_submitted=True)
    # Callers apply one command after another to the same copy, and a repeated ID would overwrite an earlier service.
    return ForecastRun(store, now, timings or TaskTimings(), seed=b"version %d" % store.view.version).begin(inputs)
