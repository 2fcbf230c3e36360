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

from stackd.engine.slots import advance, reap, rollout, update
from stackd.manager.core.cluster_time import SLOWEST
from stackd.raft.ensemble import EnsembleTiming
from stackd.simulation.branches import Branches
from stackd.simulation.cluster import SimulatedCluster
from stackd.simulation.corners import CORNERS, GRAIN, NODES, SEED
from stackd.simulation.coverage import Counts, Recorder, required
from stackd.simulation.faults import Faults
from stackd.simulation.loop import run
from stackd.simulation.population import furnish
from stackd.simulation.source import KINDS, FollowedSource
from stackd.simulation.stage import Stage
from stackd.simulation.workload import Workload

CHANGES = 500
FAULTS = 20
SPAN_SECONDS = 60.0
"""Approximate duration of the phase with changes and faults, in virtual time."""

COLLECTABLE_SECONDS = 660.0
"""Cluster time after which unreferenced content may be garbage-collected."""

SETTLED_SECONDS = 600.0
NODE_SECONDS = 20.0
"""Extra convergence time per node, in virtual time, added to `SETTLED_SECONDS`.

It allows for an update that goes from node to node with tasks that are slow to stop.
"""

LARGE_EVERY = 50
MANY_NODES = 50
"""Size of the large cluster that one in `LARGE_EVERY` seeds uses. Such a seed costs several times as much as the others."""

BRANCHES_OF = (update, rollout, advance, reap)
"""Engine modules in which every branch must be covered."""

branches = Branches()


@dataclass(frozen=True, slots=True)
class Shape:
    """Parameters of a simulation run, derived from its seed.

    `late` nodes join during the run. `grain` is the timer granularity: a coarser one batches more inputs into each decision.
    With `teardown`, all stacks are removed at the end, late enough for their content to be garbage-collected.
    """

    nodes: int
    late: int
    managers: int
    grain: float
    teardown: bool

    @classmethod
    def of(cls, seed: int) -> Shape:
        chance = random.Random(f"{seed}/shape")
        return cls(
            nodes=MANY_NODES if seed % LARGE_EVERY == 0 else chance.randint(2, 5),
            late=chance.randint(0, 1),
            managers=chance.choice([1, 3, 3]),
            grain=chance.choice([0.25, 0.5, 0.5, 1.0]),
            teardown=chance.random() < 0.1,
        )


@dataclass(slots=True)
class Outcome:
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


async def history(seed: int, *, changes: int = CHANGES, faults: int = FAULTS) -> Outcome:
    """Simulate random changes and faults for `seed`, and return the result. Raises Violation if a check fails."""
    shape = Shape.of(seed)
    pace = EnsembleTiming(commit_seconds=0.001, lag_seconds=(0.0, 0.3), snapshot_entries=60)
    recorder = Recorder()
    cluster = SimulatedCluster(seed, nodes=shape.nodes, managers=shape.managers, pace=pace)
    cluster.checker.observers.append(recorder.observe)
    furnish(cluster.nodes)
    async with cluster.running(late=shape.late, upgraded_within=SPAN_SECONDS / 4):
        trouble, workload, source = Faults(cluster), Workload(cluster), FollowedSource(cluster)
        async with asyncio.TaskGroup() as group:
            coming = group.create_task(trouble.keep_coming(faults, SPAN_SECONDS))
            group.create_task(source.keep_changing(SPAN_SECONDS))
            await workload.run(changes)
            trouble.heal()
            await coming
        await workload.finish()
        await source.finish()
        await cluster.settle(SETTLED_SECONDS + shape.nodes * NODE_SECONDS)
        if shape.teardown:
            await asyncio.sleep(COLLECTABLE_SECONDS / SLOWEST)
            await workload.remove_everything()
            await cluster.settle()
            cluster.require_nothing_left()
    counts = _counted(recorder, cluster)
    counts.update({("change", kind): count for kind, count in workload.counts.items()})
    counts.update({("fault", kind): count for kind, count in trouble.counts.items()})
    counts.update({("source", kind): count for kind, count in source.counts.items()})
    return Outcome(
        seed,
        changes=workload.counts.total(),
        faults=trouble.counts.total(),
        entries=cluster.log.last_index,
        counts=counts,
    )


def _counted(recorder: Recorder, cluster: SimulatedCluster) -> Counts:
    for node in cluster.nodes:
        recorder.add_moves(node.host.states.moves)
    recorder.add_handed_on(cluster.fences.handed_on)
    recorder.add_data(cluster.data.found_again, cluster.data.given_up)
    return recorder.counts


async def corner(name: str) -> Outcome:
    """Run the named scenario. Raises Violation if a check fails or the scenario doesn't reach its intended state."""
    recorder = Recorder()
    cluster = SimulatedCluster(SEED, nodes=NODES)
    cluster.checker.observers.append(recorder.observe)
    async with cluster.running():
        await CORNERS[name](Stage(cluster))
    return Outcome(SEED, corner=name, entries=cluster.log.last_index, counts=_counted(recorder, cluster))


def play(seed: int) -> Outcome:
    """Run the simulation for `seed` in virtual time. Failures are reported in the result, not raised."""
    return _play(history(seed), Outcome(seed), Shape.of(seed).grain)


def play_corner(name: str) -> Outcome:
    """Run the named scenario in virtual time. Failures are reported in the result, not raised."""
    return _play(corner(name), Outcome(SEED, corner=name), GRAIN)


def _play(what: Coroutine[Any, Any, Outcome], failed: Outcome, grain: float) -> Outcome:
    """Run the coroutine in virtual time and return its result, or `failed` with the error if it raises."""
    branches.counts.clear()
    began = time.process_time()
    try:
        outcome = run(what, grain=grain)
    except Exception as error:
        outcome = failed
        outcome.error = _first(error)
    outcome.cpu_seconds = time.process_time() - began
    gc.collect()
    outcome.counts.update({("branch", name): count for name, count in branches.counts.items()})
    return outcome


def _first(error: BaseException) -> str:
    """Describe the first exception inside any nested exception groups."""
    while isinstance(error, BaseExceptionGroup):
        error = error.exceptions[0]
    return f"{type(error).__name__}: {error}"


def prepare_process() -> None:
    """Set up a simulation worker process: count branches and disable automatic garbage collection.

    Call this once per process. A run is short and leaves little garbage.
    """
    for module in BRANCHES_OF:
        branches.follow(module)
    gc.freeze()
    gc.disable()


def wanted() -> set[tuple[str, str]]:
    """Return every event that the coverage table must contain. The process must already be counting branches."""
    cluster = SimulatedCluster(0)
    return {
        *required(),
        *(("fault", kind) for kind in Faults(cluster).kinds),
        *(("change", kind) for kind in Workload(cluster).kinds),
        *(("source", kind) for kind in KINDS),
        *(("branch", name) for name in branches.names),
    }
