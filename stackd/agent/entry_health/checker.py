"""Probes other nodes once a second, and tells the proxy whether its health path fails. Uses only the standard library.

A kernel answers each probe, so neither a daemon nor an application has to work. The process runs in the proxy's directory,
until its orders are removed or come from another version of stackd.
"""

from __future__ import annotations

import asyncio
import json
import os
import socket
from collections.abc import Awaitable, Callable, Mapping
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import NamedTuple

from stackd.ingress.health_path import PEER_PORT, Failure, failure_command
from stackd.net.kernel import namespaces
from stackd.net.probes import liveness

ORDERS_FILE = "health.json"

ROUND_SECONDS = 1.0

SILENT_ROUNDS = 4
"""Number of rounds in a row without an answer after which nobody counts as reachable. Rounds are counted instead of seconds,
so that a pause of this host proves nothing.
"""

_SERVING = b"HTTP/1.1 200"

Probe = Callable[[], Awaitable[bool]]


class Orders(NamedTuple):
    """The contents of ORDERS_FILE: a `HealthPlan`, and the names of the proxy's files."""

    version: str
    namespace: str
    proxy_socket: str
    endpoints: tuple[str, ...]
    hosts: tuple[str, ...]
    active_proxies: tuple[str, ...]
    exclusion: str = ""
    """A file that makes the node count as cut off. The daemon of a removed node gets no new plan to pass on."""


class Contact:
    """Finds out whether any of several peers answers. While one does, the others aren't asked."""

    def __init__(self) -> None:
        self._answering = ""
        self._silent_rounds = 0

    async def check(self, probes: Mapping[str, Probe]) -> bool | None:
        """Run one round. Return True if a peer has answered, False after SILENT_ROUNDS, and None until then."""
        peers = [self._answering] if self._answering in probes else list(probes)
        answers = await asyncio.gather(*(_within_round(probes[peer]) for peer in peers))
        if any(answers):
            self._answering = peers[answers.index(True)]
            self._silent_rounds = 0
            return True
        self._answering = ""
        self._silent_rounds += 1
        return False if self._silent_rounds >= SILENT_ROUNDS else None


class Checker:
    """Decides which failures apply. A verdict of None leaves the proxy with the one that it has."""

    def __init__(self) -> None:
        self._nodes = Contact()
        self._active_proxies = Contact()

    async def run_round(self, orders: Orders) -> None:
        """Probe the peers, and tell the proxy. Raises OSError if its namespace or its socket is missing."""
        is_cut_off, is_relieved = await asyncio.gather(self._is_cut_off(orders), self._is_relieved(orders))
        verdicts = {Failure.CUT_OFF: is_cut_off, Failure.DRAINED: is_relieved}
        commands = [failure_command(failure, applies=verdict) for failure, verdict in verdicts.items() if verdict is not None]
        if not commands:
            return
        with socket.socket(socket.AF_UNIX) as proxy:
            proxy.settimeout(ROUND_SECONDS)
            proxy.connect(orders.proxy_socket)
            proxy.sendall(f"{'; '.join(commands)}\n".encode())
            while proxy.recv(1024):  # HAProxy abandons the commands of a client that has left
                pass

    async def _is_cut_off(self, orders: Orders) -> bool | None:
        if os.path.exists(orders.exclusion):
            return True
        probes: dict[str, Probe] = {address: partial(_exists, orders.namespace, address) for address in orders.endpoints}
        probes |= {f"host {host}": partial(liveness.answers, host) for host in orders.hosts}
        if not probes:
            self._nodes = Contact()
            return False
        has_contact = await self._nodes.check(probes)
        return None if has_contact is None else not has_contact

    async def _is_relieved(self, orders: Orders) -> bool | None:
        probes = {address: partial(_serves, orders.namespace, address) for address in orders.active_proxies}
        if not probes:
            return False
        return await self._active_proxies.check(probes)


async def run() -> None:
    """Run rounds for as long as there are orders of the version that started this process."""
    loop = asyncio.get_running_loop()
    checker = Checker()
    first = orders = _read_orders()
    while first and orders and orders.version == first.version:
        next_round_at = loop.time() + ROUND_SECONDS
        with suppress(OSError):  # the daemon repairs the proxy, and reports what it can't
            await checker.run_round(orders)
        await asyncio.sleep(next_round_at - loop.time())
        orders = _read_orders()


def _read_orders() -> Orders | None:
    try:
        return Orders(**json.loads(Path(ORDERS_FILE).read_bytes()))
    except (FileNotFoundError, TypeError):  # another version may have other fields
        return None


async def _within_round(probe: Probe) -> bool:
    try:
        return await asyncio.wait_for(probe(), ROUND_SECONDS)
    except TimeoutError:
        return False


async def _exists(namespace: str, address: str) -> bool:
    """Return True if an address on one of the proxy's networks accepts or refuses a connection."""
    with _open_socket(namespace) as connection:
        try:
            await asyncio.get_running_loop().sock_connect(connection, (address, PEER_PORT))
        except OSError as error:
            return isinstance(error, ConnectionRefusedError)
    return True


async def _serves(namespace: str, address: str) -> bool:
    """Return True if another node's proxy answers a request."""
    loop = asyncio.get_running_loop()
    with _open_socket(namespace) as connection:
        try:
            await loop.sock_connect(connection, (address, PEER_PORT))
            await loop.sock_sendall(connection, b"GET / HTTP/1.1\r\nHost: peer\r\n\r\n")
            return (await loop.sock_recv(connection, 1024)).startswith(_SERVING)
        except OSError:
            return False


def _open_socket(namespace: str) -> socket.socket:
    connection = namespaces.inside(namespace, socket.socket)
    connection.setblocking(False)
    return connection
