"""Probes of the processes that outlive the daemon, or that its package brings along."""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path

from stackd import __version__
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.daemon.doctor.facts import OldMonitor
from stackd.util.replaced_code import find_replaced_code

SYSTEM_HAPROXY_CONFIG = "/etc/haproxy/haproxy.cfg"


def find_old_monitors(data_dir: Path) -> tuple[OldMonitor, ...]:
    """Return the running tasks whose monitor is from another version of stackd, or runs a Python or library since replaced."""
    found = []
    with suppress(PermissionError):
        for directory in map(TaskDirectory, (data_dir / "process/tasks").glob("*")):
            pid, record = directory.monitor_pid(), directory.record()
            if pid and record is not None and (record.version != __version__ or find_replaced_code(pid)):
                found.append(OldMonitor(task=record.name, service=record.service))
    return tuple(sorted(found, key=lambda one: one.task))


def has_idle_haproxy(config: str = SYSTEM_HAPROXY_CONFIG) -> bool:
    """Return True if the distribution's HAProxy service runs, with only a configuration that listens nowhere."""
    for process in Path("/proc").glob("[0-9]*"):
        with suppress(OSError):
            program, *arguments = (process / "cmdline").read_text(errors="replace").split("\0")
            if Path(program).name == "haproxy" and config in arguments and arguments.count("-f") == 1:
                return not re.search(r"(?m)^\s*(dgram-)?bind\s", Path(config).read_text(errors="replace"))
    return False
