"""Tests of the memory limit that all tasks share, on a host of 1 GiB that consists of plain files."""

import pytest

from stackd.agent.executor.memory_reserve import reserve_memory, workload_memory

VERSIONS = {
    "memory.current": "anon {0}\ninactive_file {1}\n",
    "memory.usage_in_bytes": "rss 0\ninactive_file 0\ntotal_rss {0}\ntotal_inactive_file {1}\n",
}


@pytest.mark.parametrize("usage_file", VERSIONS)
@pytest.mark.parametrize(
    ("others", "tasks", "cached", "available", "swappiness", "allowed"),
    [
        pytest.param(150, 0, 0, 700, 60, 650, id="idle"),
        pytest.param(150, 500, 100, 200, 60, 650, id="busy"),
        pytest.param(150, 100, 0, 80, 60, 650, id="cache-of-zfs"),
        pytest.param(150, 650, 20, 164, 60, 750, id="small-kernel"),
        pytest.param(150, 700, 10, 10, 60, 710, id="already-above"),
        pytest.param(890, 10, 0, 0, 60, 512, id="greedy-host"),
        pytest.param(150, 600, 0, 64, 0, 1600, id="only-the-host-swaps"),
    ],
)
def test_tasks_get_what_the_host_can_spare(tmp_path, usage_file, others, tasks, cached, available, swappiness, allowed):
    host = {"MemTotal": 1024, "MemAvailable": available, "AnonPages": others + tasks, "Shmem": 0, "SwapFree": 1000}
    (tmp_path / "meminfo").write_text("".join(f"{key}:   {mib << 10} kB\n" for key, mib in host.items()))
    (tmp_path / "sys/vm").mkdir(parents=True)
    (tmp_path / "sys/vm/swappiness").write_text(f"{swappiness}\n")
    (tmp_path / usage_file).write_text(f"{(tasks + cached) << 20}\n")
    (tmp_path / "memory.stat").write_text(VERSIONS[usage_file].format(tasks << 20, cached << 20))
    reserve_memory(tmp_path / "limit", tmp_path)
    assert int((tmp_path / "limit").read_text()) == allowed << 20


def test_nothing_is_limited_without_a_memory_controller(tmp_path):
    reserve_memory(tmp_path / "limit")
    assert not (tmp_path / "limit").exists()


@pytest.mark.parametrize(("of_tasks", "allowed"), [(0, 550), (100, 650)])
def test_files_in_a_tmpfs_count_as_the_hosts_own_use_unless_tasks_have_written_them(of_tasks, allowed):
    host = {"MemTotal": 1024 << 20, "MemAvailable": 0, "AnonPages": 150 << 20, "Shmem": 100 << 20}
    assert workload_memory(host, {"shmem": of_tasks << 20}, of_tasks << 20) == allowed << 20
