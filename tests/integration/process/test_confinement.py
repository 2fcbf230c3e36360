"""Tasks without limits get a cgroup, and rank before stackd when memory runs out."""

import os
import signal
from pathlib import Path

import pytest

from stackd.agent.executor.pid_limit import default_process_limit
from stackd.agent.executor.proc_stats import ProcessTable, container_cgroups
from stackd.agent.executor.task_dir import TaskDirectory
from tests.support.hosts.process_host import assert_no_leaks, drive, sh, until_logged

pytestmark = pytest.mark.needs("root", "net")

GROWS_AT_USR1 = "trap 'exec dd if=/dev/zero of=/dev/null bs=64M count=1' USR1; sleep 600 & echo up; wait"


def cgroup(pid, task, controller):
    groups = container_cgroups(Path(f"/proc/{pid}/cgroup").read_text(), task.id, "/sys/fs/cgroup")
    return Path(groups.get(controller) or groups[""])


def score(pid):
    return int(Path(f"/proc/{pid}/oom_score_adj").read_text())


def test_task_without_limits_is_confined_and_its_kill_is_named(tmp_path):
    async def scenario(bench):
        task = sh(GROWS_AT_USR1)
        directory = TaskDirectory(tmp_path / "tasks" / task.id)
        await until_logged(await bench.running(task), "up")
        await bench.restart_daemon()
        controller = bench.controller(task)
        pid = (await controller.adopt()).handle.pid

        shell, child = ProcessTable().processes_of(pid)
        for process in (shell, child):
            assert int((cgroup(process, task, "pids") / "pids.max").read_text()) == default_process_limit()
            assert score(process) >= max(0, score(directory.monitor_pid()) + 300)

        # A limit that stackd doesn't know stands in for the host's memory.
        limits = {"max": "16M", "swap.max": "0", "limit_in_bytes": "16M", "swappiness": "0"}
        for name, value in limits.items():
            if (file := cgroup(pid, task, "memory") / f"memory.{name}").exists():
                file.write_text(value)
        os.kill(pid, signal.SIGUSR1)
        assert "out of memory" in (await controller.wait()).error

    with assert_no_leaks(tmp_path):
        drive(tmp_path, scenario)
