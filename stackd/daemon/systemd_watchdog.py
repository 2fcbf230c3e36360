"""Tells systemd that the event loop is alive, so that it restarts a daemon that hangs (sd_notify(3))."""

from __future__ import annotations

import asyncio
import logging
import os
import socket
from collections.abc import Callable, MutableMapping

log = logging.getLogger(__name__)

_PINGS_PER_TIMEOUT = 12


async def feed_watchdog(environment: MutableMapping[str, str], has_autolock: Callable[[], bool]) -> None:
    """Ping the watchdog until cancelled, or return at once if the unit has none. Under autolock, the watchdog is turned off,
    because a restarted manager would stay locked. The unit's status then says so, for the package's hooks for system updates.

    systemd's variables are removed from `environment`, so that child processes don't inherit them.
    """
    address, timeout, pid = (environment.pop(name, "") for name in ("NOTIFY_SOCKET", "WATCHDOG_USEC", "WATCHDOG_PID"))
    if not (address and timeout.isdecimal() and int(timeout) and pid in ("", str(os.getpid()))):
        return
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as client:
        while True:
            message = f"WATCHDOG=1\nWATCHDOG_USEC={timeout}\nSTATUS="
            if has_autolock():
                message = "WATCHDOG=1\nWATCHDOG_USEC=0\nSTATUS=autolock is on"
            try:
                client.sendto(message.encode(), socket.MSG_DONTWAIT, f"\0{address[1:]}" if address[0] == "@" else address)
            except OSError as error:
                log.warning("failed to ping systemd's watchdog: error=%s", error)
            await asyncio.sleep(int(timeout) / 1e6 / _PINGS_PER_TIMEOUT)
