"""The guard of a build reads a stand-in for /proc."""

import os
from types import SimpleNamespace

import pytest

from stackd.agent.builds.guard import DiskFull, HostGuard
from stackd.base.errors import StackdError
from stackd.util import oom_score


def set_memory(proc, available_mib, swap_mib=0):
    (proc / "meminfo").write_text(f"MemAvailable: {available_mib << 10} kB\nSwapFree: {swap_mib << 10} kB\n")


def add_process(proc, pid, parent, *command):
    folder = proc / str(pid)
    folder.mkdir(exist_ok=True)
    (folder / "stat").write_text(f"{pid} ({command[0]}) S {parent} 0")
    (folder / "comm").write_text(f"{command[0]}\n")
    (folder / "cmdline").write_text("\0".join(command))


def test_a_build_is_stopped_before_the_memory_of_tasks_is_limited(tmp_path):
    set_memory(tmp_path, 1000)
    guard = HostGuard(tmp_path, "", tmp_path)
    set_memory(tmp_path, 100)

    with pytest.raises(StackdError, match="less than 128MiB of memory"):
        guard.check_memory()


@pytest.mark.parametrize(("before", "during", "swap"), [(1000, 200, 0), (1000, 50, 500), (100, 90, 0)])
def test_a_build_goes_on_with_free_swap_or_on_a_host_that_always_reports_little(tmp_path, before, during, swap):
    set_memory(tmp_path, before)
    guard = HostGuard(tmp_path, "", tmp_path)
    set_memory(tmp_path, during, swap)

    guard.check_memory()


def test_only_the_steps_of_a_build_are_offered_to_the_kernel(tmp_path, monkeypatch):
    offered = []
    monkeypatch.setattr(oom_score, "sacrifice", offered.append)
    guard = HostGuard(tmp_path, "/docker", tmp_path)
    add_process(tmp_path, 10, 1, "dockerd")
    add_process(tmp_path, 11, 1, "runc", "--bundle", "/run/containerd/task")
    add_process(tmp_path, 12, 1, "less", "/docker/buildkit/executor/runc-log.json")
    add_process(tmp_path, 20, 10, "dockerd")
    guard.expose_steps()

    add_process(tmp_path, 20, 10, "runc", "--bundle", "/docker/buildkit/executor/abc")
    add_process(tmp_path, 21, 20, "make")
    guard.expose_steps()
    guard.expose_steps()

    assert offered == [20, 21]


def test_a_build_is_stopped_when_only_the_disk_of_containerd_is_full(tmp_path, monkeypatch):
    other_disk = "/proc"

    def measure(path):
        return SimpleNamespace(f_frsize=1 << 20, f_blocks=2048, f_bavail=200 if path == other_disk else 1000, f_files=0)

    monkeypatch.setattr(os, "statvfs", measure)
    HostGuard(tmp_path, str(tmp_path)).check_disks()
    with pytest.raises(DiskFull, match=other_disk) as raised:
        HostGuard(tmp_path, str(tmp_path), image_root=other_disk).check_disks()
    assert not raised.value.is_data_disk
