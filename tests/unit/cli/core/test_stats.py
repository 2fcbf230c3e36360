"""Tests of `stackd stats`."""

from __future__ import annotations

import json
from typing import Any

import pytest

from stackd.api.control.stats import STATS, ServiceUsage, Stats, TaskStats, UnmeasuredTask
from stackd.base.errors import NotFound
from stackd.cli.commands.tasks import stats
from stackd.cli.commands.tasks.usage import parse_stats
from stackd.cli.render.humanize import size_text


def docker_stats(**more: Any) -> dict[str, Any]:
    return {
        "cpu_stats": {"cpu_usage": {"total_usage": 3_000}, "system_cpu_usage": 10_000, "online_cpus": 4},
        "precpu_stats": {"cpu_usage": {"total_usage": 1_000}, "system_cpu_usage": 6_000},
        "memory_stats": {"usage": 500, "limit": 1_000, "stats": {"inactive_file": 100}},
        **more,
    }


def test_stats_cpu_percent_is_measured_since_the_previous_sample() -> None:
    one = parse_stats("web.1", "host1", docker_stats())
    assert (one.cpu_percent, one.memory_bytes, one.threads) == (200.0, 400, 0)
    assert parse_stats("web.1", "host1", docker_stats(precpu_stats={"cpu_usage": {"total_usage": 0}})).cpu_percent == 120.0


def test_stats_io_is_summed_over_interfaces_and_disks() -> None:
    rows = [{"op": "Read", "value": 1}, {"op": "read", "value": 2}, {"op": "Write", "value": 5}, {"op": "Total", "value": 8}]
    networks = {"eth0": {"rx_bytes": 1, "tx_bytes": 2}, "eth1": {"rx_bytes": 10, "tx_bytes": 20}}
    one = parse_stats("web.1", "host1", docker_stats(networks=networks, blkio_stats={"io_service_bytes_recursive": rows}))
    assert (one.received_bytes, one.sent_bytes, one.read_bytes, one.written_bytes) == (11, 22, 3, 5)
    nothing = parse_stats("web.1", "host1", docker_stats(networks=None, blkio_stats={"io_service_bytes_recursive": None}))
    assert (nothing.received_bytes, nothing.read_bytes) == (0, 0)


@pytest.mark.parametrize(
    ("size", "text"), [(0, "0 B"), (1023, "1023 B"), (1536, "1.5 KiB"), (20 << 20, "20 MiB"), (5 << 50, "5120 TiB")]
)
def test_stats_sizes_use_short_binary_units(size: int, text: str) -> None:
    assert size_text(size) == text


def a_service(name, *tasks, **more):
    idle = dict.fromkeys(TaskStats.__struct_fields__[4:], 0)
    measured = (
        TaskStats(task=f"{name}.{slot}", node="host1", cpu_percent=cpu, memory_bytes=memory << 20, **idle)
        for slot, (cpu, memory) in enumerate(tasks, 1)
    )
    return ServiceUsage(service=name, stack="shop", tasks=tuple(measured), restarts=3, **more)


SILENT = UnmeasuredTask(id="t", task="db.2", node="host2", error="the node does not respond")
SHOP = Stats(items=(a_service("job"), a_service("db", (9.0, 50), unmeasured=(SILENT,)), a_service("web", (1.0, 30), (2.5, 30))))


def test_stats_without_names_sums_each_service_largest_first(stackd):
    stackd.control.handlers[STATS] = lambda _: SHOP
    done = stackd("stats")
    assert [" ".join(line.split()) for line in done.out.splitlines()[1:]] == [
        "web 2 3.5% 60 MiB - 0 B 0 B 0 B 0 B 0 3",
        "db 1 of 2 9.0% 50 MiB - 0 B 0 B 0 B 0 B 0 3",
        "job 0 0.0% 0 B - 0 B 0 B 0 B 0 B 0 3",
    ]
    assert (done.code, done.err) == (0, "db.2 on host2: the node does not respond\n")
    by_cpu = json.loads(stackd("stats", "--sort", "cpu", "-o", "json").out)
    assert (by_cpu["kind"], [one["service"] for one in by_cpu["items"]]) == ("ServiceStats", ["db", "web", "job"])


def test_stats_watch_prints_each_measurement_until_an_error(stackd, monkeypatch):
    left = [SHOP, SHOP]

    def measure(_request):
        if not left:
            raise NotFound("service.unknown", "it was removed")
        return left.pop()

    monkeypatch.setattr(stats, "PAUSE_SECONDS", 0)
    stackd.control.handlers[STATS] = measure
    done = stackd("stats", "db", "web", "--watch", "-o", "json")
    documents = map(json.loads, done.out.splitlines())
    assert [[one["task"] for one in document["items"]] for document in documents] == [["db.1", "web.1", "web.2"]] * 2
    assert "it was removed" in done.err
