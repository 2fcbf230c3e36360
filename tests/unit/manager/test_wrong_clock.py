"""The cluster time recovers after a manager has started with a wrong clock."""

from __future__ import annotations

import asyncio
import typing
from contextlib import asynccontextmanager

import pytest
from msgspec.structs import replace

from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import Record
from stackd.base.time import DAY, MINUTE, SECOND
from stackd.engine.admit.inputs import RaiseLevel, ReportClock, UpdateNode
from stackd.engine.slots.fence import fence_end
from stackd.engine.state.model import ENTRY_LABEL
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.values.time_jumps import CALENDAR_TIMES, TimeJump
from stackd.manager.cluster.clock_watch import clock_watch
from stackd.manager.ingress.acme_orders import AcmeOrders
from stackd.manager.ingress.certificates import CertificateReconciler
from stackd.spec.stack import Route
from tests.support.builders.engine import ToyCluster, a_spec, settings
from tests.support.builders.live_manager import NODE, LiveManager, at_once
from tests.support.raft.memory_consensus import MemoryLog
from tests.support.simulator.loop import run
from tests.support.simulator.stacks import a_service, a_stack


@asynccontextmanager
async def booted(log, days):
    """Run a manager whose clock is off by `days`."""
    manager = LiveManager(log=log)
    manager.clock.drift = days * DAY
    async with manager.running():
        await manager.writer.submit(RaiseLevel(level=FEATURE_LEVEL))
        watch = asyncio.create_task(clock_watch(manager.writer, manager.clock).run())
        await asyncio.sleep(1)
        yield manager
        watch.cancel()
    await manager.consensus.close()


@pytest.mark.parametrize("boots", [(0, 120, 0), (0, 120, 121, 0), (0, 120, 0, 3), (0, 2, -400, 2)])
def test_cluster_time_and_events_are_right_after_the_last_boot(boots):
    async def scenario():
        log = MemoryLog()
        for days in boots:
            async with booted(log, days) as manager:
                time = manager.writer.cluster_time()
                assert time >= manager.view.cluster.created_at
        assert abs(time - manager.clock.now()) < MINUTE
        assert max(event.at for event in manager.view.events.values()) <= time

    run(scenario())


def test_cluster_time_recovers_without_a_restart():
    async def scenario():
        log = MemoryLog()
        async with booted(log, 0):
            pass
        async with booted(log, 120) as manager:
            manager.clock.drift = 0
            await asyncio.sleep(31)
            assert abs(manager.writer.cluster_time() - manager.clock.now()) < SECOND

    run(scenario())


def test_route_certificate_is_replaced_after_a_clock_that_was_ahead_but_not_by_one_that_is_behind():
    async def issued_on_day(log, days):
        async with booted(log, days) as manager:
            await manager.submit(UpdateNode(id=NODE, labels=((ENTRY_LABEL, "on"),), principal=SYSTEM))
            routed = settings(routes=(Route(host="app.test", port=80),))
            await manager.apply(a_stack("shop", replace(a_service(), settings=routed)))
            parts = lambda: manager.view, manager.writer.submit, manager.key, manager.clock
            await CertificateReconciler(*parts, AcmeOrders(*parts, float, int), at_once).reconcile()
            return (manager.view.certificates["app.test"].issued_at - manager.view.cluster.created_at) // DAY

    async def scenario():
        log = MemoryLog()
        assert [await issued_on_day(log, days) for days in (0, 120, 1, -400)] == [0, 120, 1, 1]

    run(scenario())


def test_rewind_keeps_the_length_of_a_pending_fence_and_earlier_times():
    cluster = ToyCluster(checked=False)
    cluster.run(a_spec(fence=True))
    cluster.settle()
    (task,) = cluster.tasks()
    jump = TimeJump(start=cluster.now, end=cluster.now + 120 * DAY)
    cluster.now = jump.end
    cluster.submit(ReportClock(wall_time=jump.end, jump=jump))
    cluster.crash(1)
    length = fence_end(cluster.view, task) - cluster.now

    cluster.submit(ReportClock(wall_time=jump.start + MINUTE))

    old, new = cluster.tasks()
    assert fence_end(cluster.view, old) == new.gate.not_before == jump.start + MINUTE + length
    assert old.created_at == task.created_at


def test_calendar_times_name_existing_fields():
    stored = [kind for kind in Record.__subclasses__() if kind.__module__.startswith(("stackd.engine", "stackd.spec"))]
    assert {f"{kind.__name__}.{name}" for kind in stored for name in typing.get_type_hints(kind)} >= CALENDAR_TIMES
