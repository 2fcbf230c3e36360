"""Tells a host whose daemon is stopped or hangs from one that is dead or cut off."""

from __future__ import annotations

import asyncio

_PORT = 2377
"""The managers' default port, which firewalls are most likely to allow between nodes. Nothing needs to listen on it."""

TIMEOUT_SECONDS = 1.5
"""Long enough for one retransmission."""


async def answers(host: str) -> bool:
    """Return True if the host's kernel accepts or refuses a TCP connection. A firewall that drops it hides a live host."""
    try:
        async with asyncio.timeout(TIMEOUT_SECONDS):
            _, writer = await asyncio.open_connection(host, _PORT)
    except OSError as error:
        return isinstance(error, ConnectionRefusedError)
    writer.close()
    return True
