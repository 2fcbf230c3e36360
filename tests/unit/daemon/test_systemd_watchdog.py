"""The messages that the daemon sends to systemd's watchdog."""

from __future__ import annotations

import asyncio
import socket
import uuid
from itertools import cycle

from stackd.daemon.systemd_watchdog import feed_watchdog


def test_watchdog_is_pinged_and_is_off_under_autolock() -> None:
    name = uuid.uuid4().hex
    environment = {"NOTIFY_SOCKET": f"@{name}", "WATCHDOG_USEC": "1000"}

    async def main(systemd):
        feeding = asyncio.create_task(feed_watchdog(environment, cycle([False, True]).__next__))
        found = [await asyncio.get_running_loop().sock_recv(systemd, 99) for _ in range(3)]
        feeding.cancel()
        return found

    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as systemd:
        systemd.bind(f"\0{name}")
        systemd.setblocking(False)
        plain, locking, again = asyncio.run(main(systemd))
    assert plain == again == b"WATCHDOG=1\nWATCHDOG_USEC=1000\nSTATUS="
    assert locking == b"WATCHDOG=1\nWATCHDOG_USEC=0\nSTATUS=autolock is on"
    assert environment == {}
