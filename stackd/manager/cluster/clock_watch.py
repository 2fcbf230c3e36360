"""Notices that the leader's clock was corrected after the cluster had adopted a wrong time from it (design/state)."""

from __future__ import annotations

from stackd.base.time import Clock
from stackd.engine.admit.inputs import ReportClock
from stackd.engine.state.values.time_jumps import disproved_jump
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer

CHECK_SECONDS = 30.0


def clock_watch(writer: Writer, clock: Clock) -> Controller:
    async def reconcile() -> None:
        cluster, now = writer.view.cluster, clock.now()
        if cluster is not None and disproved_jump(cluster.time_jumps, now) is not None:
            await writer.submit(ReportClock(wall_time=now))

    return Controller("clock", reconcile, (), CHECK_SECONDS)
