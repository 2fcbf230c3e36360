"""Tests of the measurement of a whole host, on a copy of /proc."""

import asyncio

import pytest

from stackd.agent.usage.host import measure_host
from tests.support.simulator.loop import run


def measure(proc, before, after):
    async def while_time_passes():
        (proc / "stat").write_text(f"cpu  {before}\ncpu0 0 0 0 0\n")
        asyncio.get_running_loop().call_later(0.5, (proc / "stat").write_text, f"cpu  {after}\ncpu0 0 0 0 0\n")
        return await measure_host(proc)

    return run(while_time_passes())


@pytest.mark.parametrize(
    ("after", "share"),
    [
        pytest.param("150 0 0 1150 100 0 0 0 0 0", 0.25, id="user time"),
        pytest.param("100 0 0 1100 200 0 0 0 0 0", 0, id="waiting for a disk is idle"),
        pytest.param("100 0 0 1100 100 0 0 100 0 0", 0.5, id="stolen time is busy"),
        pytest.param("200 0 0 1100 100 0 0 0 100 0", 0.5, id="a guest counts once"),
        pytest.param("300 0 0 1000 90 0 0 0 0 0", 1, id="iowait goes down"),
        pytest.param("100 0 0 1000 100 0 0 0 0 0", None, id="counters stand still"),
    ],
)
def test_busy_share_is_that_of_the_last_second(tmp_path, after, share):
    assert measure(tmp_path, "100 0 0 1000 100 0 0 0 0 0", after).busy_share == share


def test_page_cache_is_not_used_memory(tmp_path):
    (tmp_path / "meminfo").write_text("MemTotal: 1000 kB\nMemFree: 10 kB\nMemAvailable: 700 kB\n")
    assert measure(tmp_path, "", "").used_memory_bytes == 300 * 1024


def test_missing_kernel_files_give_unknown_values_instead_of_zeros(tmp_path):
    report = run(measure_host(tmp_path))
    assert (report.busy_share, report.used_memory_bytes) == (None, None)
