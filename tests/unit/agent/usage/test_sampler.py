"""Tests of measuring tasks, on copies of the kernel's files."""

import os

import pytest

from stackd.agent.usage.sampler import UsageSampler
from stackd.api.agent.usage import TaskCounters
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState

PAGE = os.sysconf("SC_PAGE_SIZE")
TICK_NS = 10**9 // os.sysconf("SC_CLK_TCK")
INTERFACES = "header\nheader\n" + "".join(f"{name}: 10 1 0 0 0 0 0 0 20 1 0 0\n" for name in ("lo", "eth0", "eth1"))

V1 = {
    "proc/7/cgroup": "".join(f"1:{names}:/docker/abc\n" for names in ("cpu,cpuacct", "memory", "blkio", "pids", "")),
    "cgroup/cpuacct/docker/abc/cpuacct.usage": "5000\n",
    "cgroup/memory/docker/abc/memory.usage_in_bytes": "900\n",
    "cgroup/memory/docker/abc/memory.stat": "inactive_file 1\ntotal_inactive_file 100\n",
    "cgroup/blkio/docker/abc/blkio.throttle.io_service_bytes_recursive": "8:0 Read 1\n8:0 Write 4\n8:1 Read 2\nTotal 7\n",
    "cgroup/pids/docker/abc/pids.current": "6\n",
}
V2 = {
    "proc/7/cgroup": "0::/system.slice/docker-abc.scope/init.scope\n",
    "cgroup/system.slice/docker-abc.scope/cpu.stat": "usage_usec 5\nuser_usec 3\nthrottled_usec 9\n",
    "cgroup/system.slice/docker-abc.scope/memory.current": "900\n",
    "cgroup/system.slice/docker-abc.scope/memory.stat": "active_file 7\ninactive_file 100\n",
    "cgroup/system.slice/docker-abc.scope/io.stat": "8:0 rbytes=1 wbytes=4 rios=1 dbytes=9\n8:1 rbytes=2 wbytes=0\n",
    "cgroup/system.slice/docker-abc.scope/pids.current": "6\n",
}


def write(root, files):
    for name, text in files.items():
        (root / name).parent.mkdir(parents=True, exist_ok=True)
        (root / name).write_text(text)


def a_process(root, pid, parent=1, namespace="task", pages=100, pss_kb=200):
    stat = f"{pid} (a) b) S {parent} 0 0 0 0 0 0 0 0 0 1 2 0 0 0 0 2 0 0 0 {pages}"
    files = {"stat": stat, "smaps_rollup": f"Pss: {pss_kb} kB\n", "net/dev": INTERFACES, "ns/other": ""}
    write(root / f"proc/{pid}", files)
    for kind in ("pid", "net"):
        (root / f"proc/{pid}/ns/{kind}").unlink(missing_ok=True)
        (root / f"proc/{pid}/ns/{kind}").symlink_to(namespace)


@pytest.fixture
def sample(tmp_path):
    write(tmp_path, {"proc/stat": "cpu 1 1 1 1 1 1 1 1\n"})
    a_process(tmp_path, "self", namespace="host")
    a_process(tmp_path, 7, parent=6)
    sampler = UsageSampler(tmp_path / "proc", f"{tmp_path}/cgroup")
    return lambda **task: sampler.sample([TaskStatus(id="t", state=TaskState.RUNNING, at=0, **{"pid": 7, **task})])


@pytest.mark.parametrize("files", [V1, V2])
def test_container_is_measured_by_its_cgroup_and_all_its_interfaces(tmp_path, sample, files):
    write(tmp_path, files)
    assert sample(container_id="abc") == (
        TaskCounters(
            id="t", cpu_ns=5000, memory_bytes=800, received_bytes=20, sent_bytes=40, read_bytes=3, written_bytes=4, threads=6
        ),
    )


def test_container_without_readable_cgroups_is_measured_by_its_processes(tmp_path, sample):
    write(tmp_path, {"proc/7/cgroup": V2["proc/7/cgroup"]})
    assert sample(container_id="abc")[0].memory_bytes == 200 * 1024


def test_unrelated_or_missing_process_is_not_taken_for_the_task(tmp_path, sample):
    write(tmp_path, V2)
    assert sample(container_id="on-another-host") == sample(pid=99) == ()


def test_usage_of_a_task_without_docker_covers_all_processes_in_its_namespace_except_init(tmp_path, sample):
    a_process(tmp_path, 6)
    a_process(tmp_path, 8, parent=6)
    a_process(tmp_path, 9, namespace="other")
    (task,) = sample()
    assert (task.cpu_ns, task.memory_bytes, task.threads, task.sent_bytes) == (6 * TICK_NS, 400 * 1024, 4, 40)


def test_memory_usage_of_a_process_is_measured_again_only_after_a_large_change(tmp_path, sample):
    sample()
    a_process(tmp_path, 7, pages=105, pss_kb=999)
    assert sample()[0].memory_bytes == 200 * 1024 + 5 * PAGE
    a_process(tmp_path, 7, pages=150, pss_kb=999)
    assert sample()[0].memory_bytes == 999 * 1024
