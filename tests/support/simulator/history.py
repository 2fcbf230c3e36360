"""Runs one random simulation from a seed, or one scripted scenario, from cluster start to convergence."""

from __future__ import annotations

import asyncio
import gc
import random
import time
from collections import Counter
from collections.abc import Coroutine
from dataclasses import dataclass, field
from typing import Any

from stackd.engine.orchestrate import lifecycle
from stackd.engine.slots import reaper
from stackd.engine.update import rollout, rollout_messages, turns, updater
from stackd.manager.core.cluster_time import SLOWEST
from tests.support.raft.ensemble import EnsembleTiming
from tests.support.simulator.branches import BranchCoverage
from tests.support.simulator.cluster import SimulatedCluster
from tests.support.simulator.coverage import Counts, CoverageRecorder, required_events
from tests.support.simulator.faults import FaultInjector
from tests.support.simulator.loop import run
from tests.support.simulator.scenario_driver import ScenarioDriver
from tests.support.simulator.scenarios import GRAIN, NODES, SCENARIOS, SEED
from tests.support.simulator.source import KINDS, SimulatedSource
from tests.support.simulator.spec_generator import diversify_nodes
from tests.support.simulator.workload import Workload

CHANGES = 500
FAULTS = 20
SPAN_SECONDS = 60.0
"""Approximate length, in virtual time, of the part of a simulation run in which user changes and faults occur."""

COLLECTABLE_SECONDS = 660.0
"""Simulated time after which stored specs and blobs that nothing refers to may be garbage-collected."""

SETTLED_SECONDS = 600.0
NODE_SECONDS = 20.0
"""Extra virtual time that a simulated cluster gets to converge for each of its nodes, added to `SETTLED_SECONDS`.

It allows for an update that goes from node to node with tasks that are slow to stop.
"""

LARGE_EVERY = 50
MANY_NODES = 50
"""Number of nodes in the large cluster that one in `LARGE_EVERY` simulation runs uses. Such a run costs several times as much
as the others.
"""

INSTRUMENTED_MODULES = (updater, turns, rollout, rollout_messages, lifecycle, reaper)
"""The orchestration modules in which simulation runs must take every branch."""

branches = BranchCoverage()


@dataclass(frozen=True, slots=True)
class RunParameters:
    """Parameters of a simulation run, derived from its seed.

    `late` nodes join during the run. `grain` is the timer granularity: a coarser one makes the orchestrator handle more events
    in each pass. With `teardown`, all stacks are removed at the end, late enough for their specs and blobs to be
    garbage-collected.
    """

    nodes: int
    late: int
    managers: int
    grain: float
    teardown: bool

    @classmethod
    def of(cls, seed: int) -> RunParameters:
        rng = random.Random(f"{seed}/shape")
        return cls(
            nodes=MANY_NODES if seed % LARGE_EVERY == 0 else rng.randint(2, 5),
            late=rng.randint(0, 1),
            managers=rng.choice([1, 3, 3]),
            grain=rng.choice([0.25, 0.5, 0.5, 1.0]),
            teardown=rng.random() < 0.1,
        )


@dataclass(slots=True)
class RunResult:
    """Result of a simulation run or scenario. `error` is empty on success.

    `changes` and `faults` count those that occurred. A scenario has its name in `corner`, and no changes or faults.
    """

    seed: int
    corner: str = ""
    error: str = ""
    changes: int = 0
    faults: int = 0
    entries: int = 0
    cpu_seconds: float = 0.0
    counts: Counts = field(default_factory=Counter)


async def simulate(seed: int, *, changes: int = CHANGES, faults: int = FAULTS, canaries: bool = False) -> RunResult:
    """Simulate random changes and faults for `seed`, and return the result. Raises Violation if a check fails."""
    parameters = RunParameters.of(seed)
    pace = EnsembleTiming(commit_seconds=0.001, lag_seconds=(0.0, 0.3), snapshot_entries=60)
    recorder = CoverageRecorder()
    cluster = SimulatedCluster(seed, nodes=parameters.nodes, managers=parameters.managers, pace=pace)
    cluster.checker.observers.append(recorder.observe)
    diversify_nodes(cluster.nodes)
    async with cluster.running(late=parameters.late, upgraded_within=SPAN_SECONDS / 4):
        injector, workload, source = FaultInjector(cluster), Workload(cluster, canaries=canaries), SimulatedSource(cluster)
        async with asyncio.TaskGroup() as group:
            injection = group.create_task(injector.inject_many(faults, SPAN_SECONDS))
            group.create_task(source.keep_changing(SPAN_SECONDS))
            await workload.run(changes)
            injector.heal()
            await injection
        await workload.finish()
        await source.finish()
        await cluster.wait_converged(SETTLED_SECONDS + parameters.nodes * NODE_SECONDS)
        if parameters.teardown:
            await asyncio.sleep(COLLECTABLE_SECONDS / SLOWEST)
            await workload.remove_everything()
            await cluster.wait_converged()
            cluster.require_nothing_left()
    counts = _collect_coverage(recorder, cluster)
    counts.update({("change", kind): count for kind, count in workload.counts.items()})
    counts.update({("fault", kind): count for kind, count in injector.counts.items()})
    counts.update({("source", kind): count for kind, count in source.counts.items()})
    return RunResult(
        seed,
        changes=workload.counts.total(),
        faults=injector.counts.total(),
        entries=cluster.log.last_index,
        counts=counts,
    )


def _collect_coverage(recorder: CoverageRecorder, cluster: SimulatedCluster) -> Counts:
    for node in cluster.nodes:
        recorder.add_transitions(node.host.states.moves)
    recorder.add_fenced_moves(cluster.fences.handed_on)
    recorder.add_data(cluster.data.found_again, cluster.data.given_up)
    return recorder.counts


async def simulate_scenario(name: str) -> RunResult:
    """Run the named scenario. Raises Violation if a check fails or the scenario doesn't reach its intended state."""
    recorder = CoverageRecorder()
    cluster = SimulatedCluster(SEED, nodes=NODES)
    cluster.checker.observers.append(recorder.observe)
    async with cluster.running():
        await SCENARIOS[name](ScenarioDriver(cluster))
    return RunResult(SEED, corner=name, entries=cluster.log.last_index, counts=_collect_coverage(recorder, cluster))


def play(seed: int) -> RunResult:
    """Run the simulation for `seed` in virtual time. Failures are reported in the result, not raised."""
    return _play(simulate(seed), RunResult(seed), RunParameters.of(seed).grain)


def play_scenario(name: str) -> RunResult:
    """Run the named scenario in virtual time. Failures are reported in the result, not raised."""
    return _play(simulate_scenario(name), RunResult(SEED, corner=name), GRAIN)


def _play(coroutine: Coroutine[Any, Any, RunResult], failed: RunResult, grain: float) -> RunResult:
    """Run the coroutine in virtual time and return its result, or `failed` with the error if it raises."""
    branches.counts.clear()
    began = time.process_time()
    try:
        outcome = run(coroutine, grain=grain)
    except Exception as error:
        outcome = failed
        outcome.error = _describe_first_error(error)
    outcome.cpu_seconds = time.process_time() - began
    gc.collect()
    outcome.counts.update({("branch", name): count for name, count in branches.counts.items()})
    return outcome


def _describe_first_error(error: BaseException) -> str:
    """Describe the first exception inside any nested exception groups."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return f"{type(error).__name__}: {error}"


def prepare_process() -> None:
    """Set up a simulation worker process: count branches and disable automatic garbage collection.

    Call this once per process. A run is short and leaves little garbage.
    """
    for module in INSTRUMENTED_MODULES:
        branches.instrument(module)
    gc.freeze()
    gc.disable()


def required_coverage() -> set[tuple[str, str]]:
    """Return every fault, user action, state transition and code branch that a large set of simulation runs must exercise.
    Branch counting must already be set up in this process.
    """
    cluster = SimulatedCluster(0)
    return {
        *required_events(),
        *(("fault", kind) for kind in FaultInjector(cluster).kinds),
        *(("change", kind) for kind in Workload(cluster).kinds),
        *(("source", kind) for kind in KINDS),
        *(("branch", name) for name in branches.names),
    }
