"""What a node records of its tasks, its routes and its manager's events."""

import asyncio
import os
from types import SimpleNamespace

import pytest

from stackd.agent.executor.proc_stats import process_age_ns
from stackd.agent.usage.history import NodeHistory
from stackd.agent.usage.minutes import OpenMinutes
from stackd.agent.usage.recorder import TICK, HistoryRecorder, route_series
from stackd.api.agent.usage import TaskCounters
from stackd.base.time import MINUTE, SECOND
from stackd.engine.state.model import Event
from stackd.ingress.desired_state import IngressRoute
from stackd.usage_history.files import HistoryFiles
from stackd.usage_history.frames import Cursor
from stackd.usage_history.rows import CPU_UNITS, Kind, Series, Usage
from tests.support.builders.usage_history import HOUR_NUMBER, START, WEB

SITE = IngressRoute(host="shop.test", path="/", service="shop_web", stack="shop")


class Node:
    """The clock, tasks and proxy of a node. Its task uses half a CPU."""

    def __init__(self, directory, monkeypatch):
        self.time = START * MINUTE
        self.memory = 100
        self.samples = 0
        self.task = "first"
        self.desired = SimpleNamespace(sites=(SITE,))
        self.counts = {}
        self.history = NodeHistory(directory, self)
        self.recorder = HistoryRecorder(self.history, self, self, lambda: [str(directory)], self)
        monkeypatch.setattr("stackd.agent.usage.sampler.time", SimpleNamespace(monotonic_ns=self.now))
        monkeypatch.setattr(self.recorder.sampler, "sample", self.sample)

    def now(self):
        return self.time

    def statuses(self):
        return {}

    def runner(self, task_id):
        return SimpleNamespace(assignment=SITE, status=SimpleNamespace(pid=1))

    def sample(self, tasks):
        self.samples += 1
        return (TaskCounters(id=self.task, cpu_ns=self.time // 2, memory_bytes=self.memory),)

    def take_route_counts(self):
        counts, self.counts = self.counts, {}
        return counts

    async def tick(self):
        await self.recorder.tick()
        self.time += TICK


@pytest.fixture
def node(tmp_path, monkeypatch):
    return Node(tmp_path, monkeypatch)


def test_a_minute_has_the_mean_and_the_peak_of_its_samples(node, tmp_path):
    async def main():
        for node.memory in (100, 100, 100, 100, 100, 500, 100, 100, 100):
            await node.tick()

    asyncio.run(main())
    *_, frame = HistoryFiles(tmp_path).read(range(HOUR_NUMBER, HOUR_NUMBER + 1), 1)
    usage = Usage._make(frame.rows[WEB.key])
    assert (frame.minute, usage.memory, usage.memory_peak, usage.cpu) == (START + 1, 200, 500, CPU_UNITS // 2)
    assert Series(Kind.DISK, name=str(tmp_path)).key in frame.rows


def test_the_recorder_measures_only_if_the_leader_has_not_asked(node):
    async def main():
        for _ in range(4):
            await node.recorder.sampler.report([])
            await node.tick()
        await node.tick()
        assert node.samples == 4
        for _ in range(3):
            await node.tick()
        assert node.samples == 7

    asyncio.run(main())


@pytest.mark.parametrize(("age", "is_counted"), [(3 * SECOND, True), (MINUTE, False), (None, False)])
def test_only_a_process_that_has_just_started_counts_from_zero(node, monkeypatch, age, is_counted):
    monkeypatch.setattr("stackd.agent.usage.recorder.process_age_ns", lambda _: age)

    async def main():
        for node.task in ("first", "second"):
            await node.tick()

    asyncio.run(main())
    assert bool(Usage._make(node.history.minutes.frames()[-1].rows[WEB.key]).cpu_peak) == is_counted


def test_the_age_of_a_process_is_read_from_the_kernel():
    assert 0 < process_age_ns(os.getpid()) <= process_age_ns(1)
    assert process_age_ns(0) is None


def test_the_last_requests_of_a_removed_route_keep_their_stack(node):
    async def main():
        await node.tick()
        node.desired.sites, node.counts = (), {"shop.test": (3, 0, 0, 1)}
        await node.tick()

    asyncio.run(main())
    assert node.history.minutes.frames()[-1].rows["r shop shop_web shop.test"] == (3, 0, 0, 1)


def test_a_route_name_that_two_stacks_share_belongs_to_neither():
    other = IngressRoute(host="shop.test", path="/", service="blog_web", stack="blog")
    assert route_series([SITE, other]) == {"shop.test": Series(Kind.ROUTE, "", "blog_web,shop_web", "shop.test")}


def test_a_restart_is_counted_once_when_the_log_is_applied_again():
    def restart(seq, second):
        at = START * MINUTE + second * SECOND
        return Event(seq=seq, at=at, kind="task.restarted", subject="shop_web.1", message="", stack="shop")

    def counts(minutes, *events):
        minutes.add_records(events, START * MINUTE)
        (frame,) = minutes.take()
        return frame.rows["x shop shop_web "], frame.cursor

    first, cursor = counts(OpenMinutes(Cursor()), restart(1, 1), restart(2, 1))
    again, cursor = counts(OpenMinutes(cursor), restart(1, 1), restart(2, 1), restart(3, 2))
    after_a_restore, _ = counts(OpenMinutes(cursor), restart(2, 9))
    assert (first, again, after_a_restore) == ((2,), (1,), (1,))
