"""The agent's task state store, on disk and in the simulator."""

from __future__ import annotations

import stat
from pathlib import Path

import pytest

from stackd.agent.tasks.lease import LeaseRecord
from stackd.agent.tasks.state_store import FileTaskStateStore, StoredTask, TaskStateStore
from stackd.base.ids import TaskId
from stackd.base.time import SECOND, Duration
from stackd.engine.state.task_state import TaskState
from tests.support.builders.agent import a_spec, a_status, an_assignment
from tests.support.simulator.host import MemoryTaskStates

BOOT = "8a4f0ab2-33c1-4a0c-9d0e-1f0c86a3cb1e"


def a_task(task_id: str = "t1", state: TaskState = TaskState.RUNNING) -> StoredTask:
    return StoredTask(assignment=an_assignment(task_id), spec=a_spec(), status=a_status(task_id, state))


@pytest.fixture(params=["files", "memory"])
def store(request: pytest.FixtureRequest, tmp_path: Path) -> TaskStateStore:
    return FileTaskStateStore(tmp_path / "agent") if request.param == "files" else MemoryTaskStates()


def test_state_store_loads_the_latest_state_of_each_task(store: TaskStateStore) -> None:
    store.save(a_task("a", TaskState.READY))
    store.save(a_task("b"))
    store.save(a_task("a", TaskState.RUNNING))
    assert store.load() == (a_task("a"), a_task("b"))


def test_state_store_delete_is_idempotent(store: TaskStateStore) -> None:
    store.save(a_task())
    for _ in range(2):
        store.delete(TaskId("t1"))
    assert store.load() == ()


def test_agent_loads_the_most_recently_saved_heartbeat_lease(store: TaskStateStore) -> None:
    assert store.load_lease() is None
    for lasts in (Duration(10**15), Duration(0), Duration(15 * SECOND)):
        store.save_lease(LeaseRecord(BOOT, Duration(7), lasts))
        assert store.load_lease() == LeaseRecord(BOOT, Duration(7), lasts)
    assert store.load() == ()


def test_agent_treats_a_corrupt_heartbeat_lease_file_as_no_lease(tmp_path: Path) -> None:
    store = FileTaskStateStore(tmp_path)
    for damage in (b"", b"boot 1\n", b"boot one two\n", b"\xff\xfe 1 2\n"):
        (tmp_path / "lease").write_bytes(damage)
        assert store.load_lease() is None


def test_state_store_renames_a_corrupt_task_file_and_loads_the_others(tmp_path: Path) -> None:
    store = FileTaskStateStore(tmp_path)
    store.save(a_task("a"))
    store.save(a_task("b"))
    (tmp_path / "a.task").write_bytes(b"torn")
    assert store.load() == (a_task("b"),)
    assert (tmp_path / "a.damaged").read_bytes() == b"torn"


def test_state_store_keeps_the_old_state_after_an_interrupted_write(tmp_path: Path) -> None:
    FileTaskStateStore(tmp_path).save(a_task())
    (tmp_path / "t1.task.new").write_bytes(b"half")
    assert FileTaskStateStore(tmp_path).load() == (a_task(),)


def test_state_store_directory_is_accessible_only_to_its_owner(tmp_path: Path) -> None:
    FileTaskStateStore(tmp_path / "agent")
    assert stat.S_IMODE((tmp_path / "agent").stat().st_mode) == 0o700
