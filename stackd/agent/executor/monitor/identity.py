"""Process identifiers that stay unique across PID reuse and reboots."""

from __future__ import annotations

from stackd.agent.executor.monitor.files import read


def process_identity(pid: int) -> str:
    """Return `PID STARTTIME BOOT_ID` for a process (proc(5), field 22). Raises OSError if it is missing or a zombie."""
    fields = read(f"/proc/{pid}/stat").rpartition(")")[2].split()
    if fields[0] in "ZX":
        raise ProcessLookupError(f"process {pid} has ended")
    return f"{pid} {fields[19]} {boot_id()}"


def boot_id() -> str:
    return read("/proc/sys/kernel/random/boot_id").strip()
