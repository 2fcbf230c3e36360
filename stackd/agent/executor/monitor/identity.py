"""Naming a process so that no other one ever has the same name, not even after a reboot."""

from __future__ import annotations

from stackd.agent.executor.monitor.files import read


def identity(pid: int) -> str:
    """`PID STARTTIME BOOT` of a process of this host (proc(5), field 22); OSError if there is none, or only its shell."""
    fields = read(f"/proc/{pid}/stat").rpartition(")")[2].split()
    if fields[0] in "ZX":
        raise ProcessLookupError(f"process {pid} has ended")
    return f"{pid} {fields[19]} {read('/proc/sys/kernel/random/boot_id').strip()}"
