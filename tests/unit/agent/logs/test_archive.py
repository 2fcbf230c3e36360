"""Tests of keeping the logs of removed tasks."""

import asyncio
import errno
import os
import shutil

import pytest

from stackd.agent.logs.archive import MIN_LOG_BYTES, LogArchive
from stackd.agent.logs.reader import scan
from stackd.api.agent.log_filter import LineMatcher
from stackd.api.agent.logs import LogFilter
from stackd.base.errors import Retry, TaskFault
from stackd.base.time import DAY
from stackd.engine.state.values.log_retention import LogRetention
from tests.support.builders.task_logs import LoggedTask, WallClock, write_log


@pytest.fixture
def clock():
    return WallClock()


@pytest.fixture
def archive(tmp_path, clock):
    return LogArchive(tmp_path / "logs", clock)


def add(archive, task):
    asyncio.run(archive.add(task.assignment, task))


def kept(archive):
    everything = LineMatcher(LogFilter())
    return {
        one.task.id: [line.line.decode() for block in scan(one.files, everything) for line in block]
        for one in archive.logs(lambda _stack, _service: True)
    }


def test_archived_log_is_hard_linked_once_and_survives_task_removal_and_a_daemon_restart(tmp_path, archive, clock):
    task = LoggedTask("t1", write_log(tmp_path / "t1", [(1, "a")], [(2, "b")]))
    add(archive, task)
    add(archive, task)
    assert task.files.path.stat().st_nlink == 2
    shutil.rmtree(tmp_path / "t1")
    assert kept(LogArchive(tmp_path / "logs", clock)) == {"t1": ["a", "b"]}
    assert (tmp_path / "logs").stat().st_mode & 0o077 == 0


def test_log_is_copied_into_the_archive_from_another_file_system_or_from_the_container_runtime(tmp_path, archive, monkeypatch):
    def refuse(*_paths):
        raise OSError(errno.EXDEV, "another file system")

    monkeypatch.setattr(os, "link", refuse)
    add(archive, LoggedTask("t1", write_log(tmp_path / "t1", [(1, "a")])))
    add(archive, LoggedTask("t2", lines=[(1, "b"), (2, "")]))
    add(archive, LoggedTask("silent"))
    assert kept(archive) == {"t1": ["a"], "t2": ["b", ""]}
    assert not list((tmp_path / "logs/incoming").iterdir())


def test_log_archiving_delays_a_tasks_removal_only_while_docker_is_unavailable(tmp_path, archive):
    with pytest.raises(TaskFault):
        add(archive, LoggedTask("t1", lines=[TaskFault("x.away", "away", retry=Retry.LATER)]))
    add(archive, LoggedTask("t2", lines=[TaskFault("x.logs", "the driver does not support reading")]))
    add(archive, LoggedTask("t3", lines=[OSError(errno.ENOSPC, "full")]))
    assert kept(archive) == {}


def test_archived_log_larger_than_half_of_the_size_limit_keeps_its_newest_lines(tmp_path, archive):
    archive.set_retention(LogRetention(max_bytes=100))
    add(archive, LoggedTask("t1", write_log(tmp_path / "t1", [(1, "a")], [(2, "b"), (3, "c")], [(4, "d"), (5, "e")])))
    assert kept(archive) == {"t1": ["c", "d", "e"]}


def test_archived_log_expires_relative_to_the_time_of_the_tasks_removal(tmp_path, archive, clock):
    files = write_log(tmp_path / "t1", [(1, "a")])
    os.utime(files.path, (1, 1))
    add(archive, LoggedTask("t1", files))
    clock.ahead = 6 * DAY
    archive.prune(LogRetention())
    assert kept(archive) == {"t1": ["a"]}
    clock.ahead = 8 * DAY
    archive.prune(LogRetention())
    assert os.listdir(tmp_path / "logs") == ["incoming"]


def test_full_log_archive_deletes_the_oldest_logs_of_the_service_that_uses_the_most_space(archive):
    add(archive, LoggedTask("quiet", lines=[(1, "a")], service="shop_db"))
    for number in range(6):
        add(archive, LoggedTask(f"t{number}", lines=[(1, "a")]))
    archive.prune(LogRetention(max_bytes=4 * MIN_LOG_BYTES))
    assert kept(archive).keys() == {"quiet", "t4", "t5"}


def test_log_archive_is_pruned_after_a_log_is_added_and_after_the_retention_setting_changes(archive):
    async def until(count):
        async with asyncio.timeout(30):
            while len(list(archive.logs(lambda _stack, _service: True))) > count:
                await asyncio.sleep(0.01)

    async def story():
        running = asyncio.ensure_future(archive.run())
        archive.set_retention(LogRetention(max_bytes=3 * MIN_LOG_BYTES))
        for number in range(8):
            task = LoggedTask(f"t{number}", lines=[(1, "a")])
            await archive.add(task.assignment, task)
        await until(3)
        archive.set_retention(LogRetention(age_ns=0))
        await until(0)
        await archive.add(task.assignment, task)
        running.cancel()

    asyncio.run(story())
    assert kept(archive) == {}


def test_unexpected_error_in_pruning_does_not_stop_the_agent_or_later_pruning(archive, monkeypatch):
    passes = []

    def prune(retention):
        passes.append(retention)
        raise KeyError("injected")

    async def story():
        async with asyncio.timeout(30), asyncio.TaskGroup() as group:
            running = group.create_task(archive.run())
            for number in (1, 2):
                archive.set_retention(LogRetention(age_ns=number * DAY))
                while len(passes) < number:
                    await asyncio.sleep(0.01)
            running.cancel()

    monkeypatch.setattr(archive, "prune", prune)
    asyncio.run(story())


def test_crash_loop_makes_room_from_its_own_logs_although_another_service_has_more(archive):
    for number in range(60):
        add(archive, LoggedTask(f"good{number}", lines=[(1, "a")], service="shop_db"))
    for number in range(50):
        task = LoggedTask(f"bad{number:02}", lines=[(1, "a")])
        asyncio.run(archive.add(task.assignment, task, has_crashed=True))
    archive.prune(LogRetention(max_bytes=100 * MIN_LOG_BYTES))
    assert set(kept(archive)) == {*(f"good{number}" for number in range(60)), *(f"bad{number}" for number in range(20, 50))}
