"""Simulates jobs on a schedule during deployments, manual runs and faults, including changes of leader and of clocks.

It checks that each scheduled time starts at most one run, that no deployment starts or stops a run, and that the schedules go
on after the faults.
"""

from __future__ import annotations

import asyncio
import random
from collections.abc import Callable

from msgspec.structs import replace

from stackd.base.time import MINUTE, SECOND, Duration, Instant
from stackd.engine.admit.inputs import StartRun
from stackd.engine.orchestrate.triggered_jobs import current_run, tasks_of_run
from stackd.engine.slots.restart_policy import may_restart
from stackd.engine.slots.slots import is_lost
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.runs import Run
from stackd.engine.state.store import Changes
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.view import View
from stackd.spec.stack import RestartCondition, ServiceMode, ServiceSpec
from stackd.spec.stack.run import RunSettings
from tests.support.simulator.cluster import SimulatedCluster, Violation
from tests.support.simulator.faults import FaultInjector
from tests.support.simulator.stacks import a_service, a_stack

SPAN_SECONDS = 420.0
FAULTS = 40
RECOVERY_SECONDS = 300.0

_IMAGES = ("img:exits-0-after-2s", "img:exits-0-after-70s", "img:exits-1-after-2s", "img:missing")
_MODES = {"report": ServiceMode.REPLICATED_JOB, "prune": ServiceMode.GLOBAL_JOB}


class RunInvariants:
    """Checks the runs of jobs whose schedule is every minute. `started` has each job's minutes in which a scheduled run began,
    and `finished` its latest finished run.
    """

    def __init__(self, report: Callable[[str], None]) -> None:
        self._report = report
        self._iterations: set[tuple[str, int]] = set()
        self._due: set[tuple[str, Instant]] = set()
        self._replaced: set[tuple[str, int]] = set()
        self.started: set[tuple[str, int]] = set()
        self.finished: dict[str, Run] = {}

    def observe(self, past: View, present: View, changes: Changes) -> None:
        for row in changes.puts:
            if isinstance(row, Service) and row.runs is not None:
                self._check_replacement(past, present, row)
                for run in filter(None, (row.runs.last, row.runs.current)):
                    self._check_run(row, run)
        for row in changes.puts:
            if isinstance(row, Task):
                self._check_task(past, present, row)

    def _check_replacement(self, past: View, present: View, service: Service) -> None:
        """Accept a run that begins again only if the job has changed, and nothing of the run was running or had completed."""
        before = past.services.get(service.id)
        old = current_run(before) if before is not None else None
        new = current_run(service) or (service.runs.last if service.runs else None)  # it may end as soon as it begins
        if old is None or new is None or old.iteration == new.iteration or old.due != new.due:
            return
        self._iterations.add((service.id, new.iteration))
        self._replaced.add((service.id, old.iteration))
        for task in tasks_of_run(present, service, old.iteration):
            state = present.status_of(task.id).state
            is_running = state in (TaskState.STARTING, TaskState.RUNNING)
            would_be_retried = is_lost(present, task) and may_restart(present, task)
            if (is_running and not would_be_retried) or state is TaskState.COMPLETE or task.spec == service.spec:
                self._report(f"the run of {service.name} began again although its task {task.id} was {state.word}")

    def _check_run(self, service: Service, run: Run) -> None:
        if run.finished_at:
            self.finished[service.name] = run
        if (service.id, run.iteration) in self._iterations:
            return
        self._iterations.add((service.id, run.iteration))
        if not run.due:
            return
        minute = service.name, run.started_at // MINUTE
        if (service.id, run.due) in self._due or minute in self.started:
            self._report(f"{service.name} started a second run for the scheduled time {run.due}")
        self._due.add((service.id, run.due))
        self.started.add(minute)

    def _check_task(self, past: View, present: View, task: Task) -> None:
        if (task.service_id, task.iteration) not in self._iterations:
            self._report(f"task {task.id} belongs to no run")
        before, service = past.services.get(task.service_id), present.services.get(task.service_id)
        run = before.runs.current if before is not None and before.runs is not None else None
        is_same_run = run is not None and service is not None and service.iteration == run.iteration == task.iteration
        if is_same_run and any(one.spec != task.spec for one in _tasks_of_iteration(present, task)):
            self._report(f"the run of task {task.id} has tasks of two versions")
        may_be_removed = is_same_run or (task.service_id, task.iteration) in self._replaced
        if run is not None and task.iteration == run.iteration and task.desired is TaskState.REMOVE and not may_be_removed:
            self._report(f"task {task.id} was removed for a new iteration while its run was in progress")


def _tasks_of_iteration(view: View, task: Task) -> list[Task]:
    return [one for one in view.tasks_of_service(task.service_id) if one.iteration == task.iteration]


async def simulate_schedules(seed: int) -> int:
    """Simulate scheduled jobs under random faults for one seed, and return the number of scheduled runs. Raises Violation if a
    check fails.
    """
    cluster = SimulatedCluster(seed, nodes=2, managers=3)
    invariants, rng = RunInvariants(cluster.checker.findings.append), cluster.make_rng("jobs")
    cluster.checker.observers.append(invariants.observe)
    async with cluster.running():
        await _deploy(cluster, rng, _IMAGES)
        injector = FaultInjector(cluster)
        async with asyncio.TaskGroup() as group:
            injection = group.create_task(injector.inject_many(FAULTS, SPAN_SECONDS))
            await _keep_changing(cluster, rng)
            injector.heal()
            await injection
        await _deploy(cluster, rng, _IMAGES[:1])
        healed = cluster.view.now
        await asyncio.sleep(RECOVERY_SECONDS)
        for name in _MODES:
            run = invariants.finished.get(f"shop_{name}")
            if run is None or run.due <= healed or run.has_failed:
                raise Violation(f"seed {seed}: the schedule of shop_{name} has not recovered; its last run is {run}")
    return len(invariants.started)


async def _keep_changing(cluster: SimulatedCluster, rng: random.Random) -> None:
    clock = asyncio.get_running_loop().time
    end = clock() + SPAN_SECONDS
    while clock() < end:
        await asyncio.sleep(rng.uniform(1, 60))
        if rng.random() < 0.7:
            await _deploy(cluster, rng, _IMAGES)
        else:
            await cluster.submit(StartRun(name=f"shop_{rng.choice(list(_MODES))}", principal=SYSTEM))


async def _deploy(cluster: SimulatedCluster, rng: random.Random, images: tuple[str, ...]) -> None:
    await cluster.deploy(a_stack("shop", *(_job(name, rng.choice(images), rng) for name in _MODES)))


def _job(name: str, image: str, rng: random.Random) -> ServiceSpec:
    restart = rng.choice((RestartCondition.NONE, RestartCondition.ON_FAILURE))
    job = a_service(name, image, mode=_MODES[name], replicas=rng.randint(1, 2), restart=restart, max_attempts=2)
    run = RunSettings(schedule="* * * * *", timeout_ns=Duration(rng.choice((30, 100)) * SECOND))
    return replace(job, task=replace(job.task, fence=rng.random() < 0.5), settings=replace(job.settings, run=run))
