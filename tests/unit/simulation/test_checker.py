"""Tests of the simulator's invariant checks and coverage counters."""

from __future__ import annotations

import asyncio
from importlib.util import module_from_spec, spec_from_file_location
from pathlib import Path
from types import ModuleType

import msgspec
import pytest

from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import UpdateNode
from stackd.engine.state.model import Row, Task
from stackd.engine.state.status import Rollout
from stackd.engine.state.store import Store, Transaction, encode_transaction
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import SYSTEM, Availability
from tests.support.simulator.branches import BranchCoverage
from tests.support.simulator.checker import Checker, differing_tables, find_missed_work
from tests.support.simulator.cluster import SimulatedCluster, Violation
from tests.support.simulator.coverage import CoverageRecorder, format_table, missing_events, required_events
from tests.support.simulator.history import play, simulate
from tests.support.simulator.loop import run
from tests.support.simulator.stacks import a_service, a_stack

pytestmark = pytest.mark.slow

SHOP = """
def price(age):
    if age < 7:
        return 0
    elif age > 65:
        return 5
    return 10

class Till:
    def open(self, key):
        match key:
            case 'a':
                return True
            case _:
                return False
"""


class CheckedStore:
    """A copy of a cluster's store with a checker attached, for applying invalid entries that the engine would never write."""

    def __init__(self, cluster: SimulatedCluster) -> None:
        self.store: Store = cluster.leader.writer.store.fork()
        self.checker = Checker(self.store.view)

    def put(self, *rows: Row, seconds: int = 0) -> list[str]:
        """Apply the rows `seconds` after the last entry, and return all violations found so far."""
        now = Instant(self.store.view.now + seconds * SECOND)
        changes = self.store.apply(self.store.index + 1, encode_transaction(Transaction(now=now, puts=rows)))
        self.checker.check_entry(self.store.view, changes)
        return self.checker.findings


async def settled(cluster: SimulatedCluster, replicas: int = 2) -> list[Task]:
    await cluster.deploy(a_stack("shop", a_service(replicas=replicas)))
    await cluster.wait_converged()
    return sorted(cluster.view.tasks.values(), key=lambda task: task.slot)


def test_checker_detects_a_task_state_that_moves_backwards() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1).running() as cluster:
            task, _ = await settled(cluster)
            watched = CheckedStore(cluster)
            status = cluster.view.status_of(task.id)
            assert watched.put(status) == []
            finding, outcome = watched.put(msgspec.structs.replace(status, state=TaskState.READY))
            assert "went back from running to ready" in finding
            assert "but all its tasks show" in outcome

    run(scenario())


def test_checker_reports_a_task_on_a_drained_node_only_after_the_eviction_deadline() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1).running() as cluster:
            task, _ = await settled(cluster)
            watched = CheckedStore(cluster)
            node = cluster.view.nodes.get(task.node_id)
            assert node is not None
            drained = msgspec.structs.replace(node, availability=Availability.DRAIN)
            for seconds, found in ((0, False), (10, False), (40, True)):
                findings = watched.put(drained, seconds=seconds)
                assert any("before the eviction deadline" in finding for finding in findings) == found

    run(scenario())


def test_checker_detects_a_rollout_that_loses_its_recorded_failures() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1).running() as cluster:
            task, _ = await settled(cluster)
            await cluster.deploy(a_stack("shop", a_service(image="img:v2", replicas=2)))
            (rollout,) = cluster.view.rollouts.values()
            failed: Rollout = msgspec.structs.replace(rollout, failed=(task.id,))
            watched = CheckedStore(cluster)
            watched.put(failed)
            assert any("has lost recorded failures" in finding for finding in watched.put(rollout))

    run(scenario())


def test_invariant_checker_detects_reconciliation_work_that_the_orchestrator_missed() -> None:
    async def scenario() -> None:
        async with SimulatedCluster(1).running() as cluster:
            await settled(cluster)
            assert find_missed_work(cluster.view) == []
            watched = CheckedStore(cluster)
            (service,) = cluster.view.services.values()
            watched.put(msgspec.structs.replace(service, settings=msgspec.structs.replace(service.settings, replicas=3)))
            assert find_missed_work(watched.store.view)[0].startswith("left undone: Task(")

    run(scenario())


def test_checker_detects_managers_with_different_states() -> None:
    async def differ(cluster: SimulatedCluster) -> None:
        async with cluster.running():
            task, _ = await settled(cluster)
            await asyncio.sleep(5)
            follower = next(manager for manager in cluster.managers if not manager.leads).writer.store
            assert differing_tables(follower.view, cluster.view) == []
            gone = Transaction(now=cluster.view.now, deletes=(("tasks", task.id), ("statuses", task.id)))
            follower.apply(follower.index, encode_transaction(gone))

    with pytest.raises(ExceptionGroup) as failed:
        run(differ(SimulatedCluster(1, managers=3)))
    assert failed.group_contains(Violation, match="differ in tasks")


def test_coverage_counts_observed_events_and_lists_missing_ones() -> None:
    async def scenario() -> None:
        recorder = CoverageRecorder()
        cluster = SimulatedCluster(1)
        cluster.checker.observers.append(recorder.observe)
        async with cluster.running():
            await settled(cluster)
            node = cluster.nodes[0].id
            await cluster.submit(UpdateNode(id=node, availability=Availability.DRAIN, principal=SYSTEM))
            await cluster.wait_converged()
        for one in cluster.nodes:
            recorder.add_transitions(one.host.states.moves)
        counts = recorder.counts
        assert counts["task", "starting -> running"] >= 2
        assert counts["event", "node.availability"] == 1
        lines = missing_events(counts, required_events())
        assert "task: starting -> running" not in lines
        assert "task: running -> failed (end)" in lines
        assert any(" !task" in line for line in format_table(counts, required_events()))

    run(scenario())


def loaded(path: Path) -> ModuleType:
    spec = spec_from_file_location(path.stem, path)
    assert spec is not None
    assert spec.loader is not None
    module = module_from_spec(spec)
    spec.loader.exec_module(module)
    return module


def test_branch_coverage_counts_by_name_in_already_imported_functions(tmp_path: Path) -> None:
    path = tmp_path / "shop.py"
    path.write_text(SHOP)
    module = loaded(path)
    price, till = module.price, module.Till()
    branches = BranchCoverage()
    branches.instrument(module)
    assert (price(3), price(30), till.open("a")) == (0, 10, True)
    assert branches.counts == {
        "shop.price: age < 7": 1,
        "shop.price: not (age < 7)": 1,
        "shop.price: not (age > 65)": 1,
        "shop.open: key is 'a'": 1,
    }
    assert set(branches.names) - set(branches.counts) == {"shop.price: age > 65", "shop.open: key is _"}


def test_simulation_is_deterministic_for_a_seed() -> None:
    once, again = (run(simulate(5, changes=60, faults=5)) for _ in range(2))
    assert once.entries == again.entries
    assert once.counts == again.counts
    assert once.changes >= 60


def test_failed_simulation_run_reports_its_seed(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("tests.support.simulator.cluster.find_convergence_gaps", lambda view, hosts: ["nothing is ever right"])
    assert play(3).error == "Violation: seed 3: cluster did not converge: nothing is ever right"
