"""Finds out at which of its addresses a joining node receives the tasks' traffic.

After admitting the node, the leader sends datagrams to the ports of VXLAN and WireGuard, which the node doesn't use yet. They
go to the address that the node advertises, and to the one from which it connected. Each names its destination, which NAT may
hide.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Collection
from contextlib import ExitStack, suppress
from ipaddress import ip_address

from stackd.net.constants import DEFAULT_VXLAN_PORT, WIREGUARD_PORT
from stackd.util.retry import wait_event

ROUNDS = 8
ROUND_SECONDS = 0.25
"""The probes are repeated, because the node starts to listen only when it has the response, and packets may be lost."""

_DATAGRAM_BYTES = 256


def send_probes(node_id: str, hosts: Collection[str], data_path_port: int) -> None:
    """Start sending probes to these IP addresses of a node, without waiting. Anything but a unicast address is skipped."""
    loop = asyncio.get_running_loop()
    for host in filter(_is_unicast, hosts):
        for number in range(ROUNDS):
            loop.call_later(number * ROUND_SECONDS, _send, _probe(node_id, host), host, data_path_port)


async def receive_probes(node_id: str, wanted: str, other: str, data_path_port: int) -> set[str]:
    """Return those of two addresses at which probes arrive. The wait ends early once a probe for `wanted` is there."""
    loop = asyncio.get_running_loop()
    expected = {_probe(node_id, host): host for host in (wanted, other)}
    heard: set[str] = set()
    has_wanted = asyncio.Event()

    def read(listener: socket.socket) -> None:
        with suppress(OSError):
            if host := expected.get(listener.recv(_DATAGRAM_BYTES)):
                heard.add(host)
        if wanted in heard:
            has_wanted.set()

    with ExitStack() as stack:
        for family in {_family(wanted), _family(other)}:
            for port in _ports(data_path_port):
                with suppress(OSError):  # another program has the port, so nothing is heard there
                    listener = stack.enter_context(socket.socket(family, socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
                    if family == socket.AF_INET6:
                        listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
                    listener.bind(("", port))
                    loop.add_reader(listener, read, listener)
                    stack.callback(loop.remove_reader, listener)
        await wait_event(has_wanted, (ROUNDS + 2) * ROUND_SECONDS)
    return heard


def _send(probe: bytes, host: str, data_path_port: int) -> None:
    for port in _ports(data_path_port):
        with suppress(OSError), socket.socket(_family(host), socket.SOCK_DGRAM | socket.SOCK_NONBLOCK) as sender:
            sender.sendto(probe, (host, port))


def _probe(node_id: str, host: str) -> bytes:
    return f"stackd join probe {node_id} {host}".encode()


def _ports(data_path_port: int) -> tuple[int, int]:
    return data_path_port or DEFAULT_VXLAN_PORT, WIREGUARD_PORT


def _family(host: str) -> socket.AddressFamily:
    return socket.AF_INET6 if ":" in host else socket.AF_INET


def _is_unicast(host: str) -> bool:
    try:
        address = ip_address(host)
    except ValueError:
        return False
    return not (address.is_loopback or address.is_unspecified or address.is_multicast or "%" in host)
