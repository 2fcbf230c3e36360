"""Notices the exit of a process that isn't a child."""

from __future__ import annotations

import asyncio
import os

from stackd.util.syscalls import pidfd_open


async def wait_for_exit(pid: int) -> None:
    """Wait until a process has exited. Raises OSError if it can't be watched, as before Linux 5.3."""
    try:
        process = pidfd_open(pid)
    except ProcessLookupError:
        return
    loop = asyncio.get_running_loop()
    has_exited = asyncio.Event()
    try:
        loop.add_reader(process, has_exited.set)
        await has_exited.wait()
    finally:
        loop.remove_reader(process)
        os.close(process)
