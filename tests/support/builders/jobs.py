"""Builders for engine tests of jobs that run on a schedule or by hand. The job is `shop_web`."""

from __future__ import annotations

from typing import Any

from stackd.base.time import MINUTE
from stackd.engine.admit.inputs import Rejected, Reply, ScheduledTime
from stackd.engine.state.model.runs import Run, Runs
from stackd.spec.stack import ServiceMode, ServiceSettings
from stackd.spec.stack.run import RunSettings
from tests.support.builders.engine import ENDING, ToyCluster, a_spec, once, settings


def scheduled(schedule: str = "* * * * *", timeout_ns: int = 0, **fields: Any) -> ServiceSettings:
    fields.setdefault("mode", ServiceMode.REPLICATED_JOB)
    return settings(run=RunSettings(schedule=schedule, timeout_ns=timeout_ns), **fields)


def with_job(image: str = ENDING, wanted: ServiceSettings | None = None, nodes: int = 1) -> ToyCluster:
    cluster = ToyCluster(nodes)
    cluster.run(a_spec(image, restart=once()), wanted or scheduled())
    return cluster


def runs(cluster: ToyCluster) -> Runs:
    found = cluster.service().runs
    assert found is not None
    return found


def next_minute(cluster: ToyCluster) -> ScheduledTime:
    cluster.round(MINUTE)
    cluster.submit(due := ScheduledTime(service=cluster.service().id, due=cluster.now))
    return due


def finished(cluster: ToyCluster) -> Run:
    cluster.until(lambda: runs(cluster).current is None)
    last = runs(cluster).last
    assert last is not None
    return last


def code_of(reply: Reply) -> str:
    return reply.code if isinstance(reply, Rejected) else ""
