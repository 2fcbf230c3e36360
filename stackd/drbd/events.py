"""Tells when the kernel has changed the state of a DRBD device."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable
from contextlib import suppress

from stackd.drbd import host
from stackd.net.kernel.programs import find_program
from stackd.util.retry import Backoff
from stackd.util.subprocesses import reap

log = logging.getLogger(__name__)

_MODULE_POLL_SECONDS = 1.0


async def watch(on_change: Callable[[], None]) -> None:
    """Call `on_change` after each change of any device, and whenever one may have been missed. Runs until cancelled."""
    backoff = Backoff(0.5, 5.0)
    while True:
        try:
            while not host.has_loaded_module():  # drbdsetup would load it
                await asyncio.sleep(_MODULE_POLL_SECONDS)
            await _follow(on_change)
        except OSError as error:
            log.warning("failed to watch DRBD's events: error=%s", error)
        on_change()
        await asyncio.sleep(backoff.next_delay())


async def _follow(on_change: Callable[[], None]) -> None:
    """Follow `drbdsetup events2`. It begins with the present state, and exits when its reader has gone."""
    command = (find_program("drbdsetup") or "drbdsetup", "events2", "all")
    quiet = asyncio.subprocess.DEVNULL
    process = await asyncio.create_subprocess_exec(*command, stdin=quiet, stdout=asyncio.subprocess.PIPE, stderr=quiet)
    try:
        assert process.stdout is not None
        while await process.stdout.read(1 << 16):
            on_change()
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await reap(process)
