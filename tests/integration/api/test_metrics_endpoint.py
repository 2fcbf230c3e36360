"""Tests of the Prometheus `/metrics` endpoint over real HTTP."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable

import pytest
from prometheus_client.parser import text_string_to_metric_families

from stackd.base.errors import Refused
from stackd.daemon.listeners.prometheus import Gauges, gather_state, serve_metrics
from stackd.daemon.metrics import Metrics
from tests.support.builders.engine import ToyCluster, a_spec, settings


async def send_request(port: int, request: bytes) -> bytes:
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(request)
    try:
        async with asyncio.timeout(30):
            return await reader.read()
    finally:
        writer.close()


def serve_and_request(request: bytes, read: Callable[[], Awaitable[bytes]] | None = None) -> bytes:
    async def body() -> bytes:
        return b"stackd_up 1.0\n"

    async def scenario() -> bytes:
        async with serve_metrics("127.0.0.1", 0, read or body) as port:
            return await send_request(port, request)

    return asyncio.run(scenario())


def values(text: bytes) -> dict[tuple[str, ...], float]:
    return {
        (sample.name, *sample.labels.values()): sample.value
        for family in text_string_to_metric_families(text.decode())
        for sample in family.samples
    }


def test_scrape_includes_both_state_gauges_and_counters() -> None:
    cluster = ToyCluster(nodes=2)
    cluster.run(wanted=settings(3))
    cluster.settle()
    meters = Metrics()
    meters.stepped(0.002, 3)
    meters.committed(0.01)
    meters.not_stored("raft.storage_failed")
    meters.called("Control.Apply", "ok", "here", 0.1)

    async def read() -> bytes:
        gauges = Gauges()
        await gather_state(cluster.view, gauges)
        return meters.text(gauges.families)

    found = values(serve_and_request(b"GET /metrics HTTP/1.1\r\nHost: x\r\n\r\n", read).partition(b"\r\n\r\n")[2])
    assert found["stackd_tasks", "running"] == 3
    assert found["stackd_nodes", "ready"] == 2
    assert found["stackd_services",] == 1
    assert found["stackd_step_inputs_sum",] == 3
    assert found["stackd_commit_seconds_count",] == 1
    assert found["stackd_entries_not_stored_total", "raft.storage_failed"] == 1
    assert found["stackd_call_seconds_count", "here", "Control.Apply", "ok"] == 1


def test_serving_replicas_leave_out_those_of_a_dead_host() -> None:
    cluster, gauges = ToyCluster(nodes=3), Gauges()
    cluster.run(wanted=settings(3))
    cluster.settle()
    cluster.crash(3)
    asyncio.run(gather_state(cluster.view, gauges))
    found = values(Metrics().text(gauges.families))
    assert [found[f"stackd_service_replicas_{kind}", "shop_web", "shop"] for kind in ("serving", "desired")] == [2, 3]


def test_rollout_tasks_gauge_reports_the_progress_of_running_updates() -> None:
    cluster = ToyCluster(nodes=1)
    cluster.run(a_spec("v1"), settings(4))
    cluster.settle()
    cluster.run(a_spec("v2"), settings(4))
    cluster.until(lambda: next(iter(cluster.view.rollouts.values())).done == 1)

    async def gathered() -> dict[tuple[str, ...], float]:
        gauges = Gauges()
        await gather_state(cluster.view, gauges)
        return values(Metrics().text(gauges.families))

    found = asyncio.run(gathered())
    assert found["stackd_rollouts", "updating"] == 1
    assert [found["stackd_rollout_tasks", state] for state in ("done", "left", "failed")] == [1, 3, 0]
    cluster.settle()
    assert asyncio.run(gathered())["stackd_rollout_tasks", "left"] == 0


def test_metrics_response_has_a_content_length_and_closes_the_connection() -> None:
    head, _, body = serve_and_request(b"GET /metrics?x=1 HTTP/1.1\r\n\r\n").partition(b"\r\n\r\n")
    assert head.startswith(b"HTTP/1.1 200 OK\r\n")
    assert f"Content-Length: {len(body)}".encode() in head
    assert b"Connection: close" in head
    assert body == b"stackd_up 1.0\n"


def test_metrics_listener_rejects_other_paths_and_methods() -> None:
    assert serve_and_request(b"GET / HTTP/1.1\r\n\r\n").endswith(b"\r\n\r\nthe only path is /metrics\n")
    assert serve_and_request(b"POST /metrics HTTP/1.1\r\n\r\n").startswith(b"HTTP/1.1 405 ")


def test_metrics_listener_error_names_the_port_in_use() -> None:
    async def body() -> bytes:
        return b""

    async def scenario() -> None:
        async with serve_metrics("127.0.0.1", 0, body) as port:
            with pytest.raises(Refused, match=str(port)):
                async with serve_metrics("127.0.0.1", port, body):
                    pass

    asyncio.run(scenario())
