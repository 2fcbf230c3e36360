"""Clean-up of asyncio subprocesses whose output is no longer read."""

from __future__ import annotations

import asyncio

_OUTPUT_DESCRIPTORS = (1, 2)


async def reap(process: asyncio.subprocess.Process) -> None:
    """Discard the remaining output of a process that has exited or was killed, and wait for it.

    `Process.wait` alone also waits for the end of the pipes. That never comes while output is unread, or while a detached child
    holds them, and `Process` has no public way to close them.
    """
    transport: asyncio.SubprocessTransport = process._transport  # type: ignore[attr-defined]
    for pipe in filter(None, map(transport.get_pipe_transport, _OUTPUT_DESCRIPTORS)):
        pipe.close()
    await process.wait()
