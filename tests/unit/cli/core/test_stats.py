"""Tests of converting Docker API container stats for `stackd stats`."""

from __future__ import annotations

from typing import Any

import pytest

from stackd.cli.commands.tasks.stats import parse_stats, size_text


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
