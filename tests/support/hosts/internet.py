"""Test hosts at different providers: a router between them delays, drops and records their packets.

The kernel may lack netem, so the router sends those packets through a TUN device and a thread. The client's packets skip it.
Documentation addresses stand in for public ones, and nothing leaves the private namespaces.
"""

from __future__ import annotations

import contextlib
import fcntl
import os
import random
import secrets
import select
import struct
import subprocess
import threading
import time
from collections import deque
from collections.abc import Iterator
from dataclasses import dataclass

from tests.support.hosts.namespaces import INTERFACE, PATH, Host

PUBLIC = "203.0.113"
GATEWAY = f"{PUBLIC}.254"
LAN = "192.168.1"

_TUNSETIFF = 0x400454CA
_IFF_TUN_WITHOUT_HEADER = 0x1001

_NAT_RULES = f"""
add table ip nat
add chain ip nat post {{ type nat hook postrouting priority 100; }}
add rule ip nat post oifname {INTERFACE} masquerade random
add chain ip nat in {{ type filter hook input priority 0; }}
add rule ip nat in iifname {INTERFACE} ct state new drop
"""
"""A home router that forwards no port, and picks another source port for each destination."""


@dataclass(frozen=True)
class RemoteHost(Host):
    ip: str

    @property
    def address(self) -> str:
        return self.ip


class SlowLink:
    """Returns each packet to the TUN device `slow` of the caller's namespace after a delay, or drops it."""

    def __init__(self, delay_seconds: float, loss: float) -> None:
        self.packets: list[bytes] = []
        self.dropped = 0
        self._delay_seconds = delay_seconds
        self._loss = loss
        self._device = os.open("/dev/net/tun", os.O_RDWR)
        fcntl.ioctl(self._device, _TUNSETIFF, struct.pack("16sH22x", b"slow", _IFF_TUN_WITHOUT_HEADER))
        self._is_closed = False
        self._thread = threading.Thread(target=self._run)
        self._thread.start()

    def close(self) -> None:
        self._is_closed = True
        self._thread.join()
        os.close(self._device)

    def _run(self) -> None:
        queue: deque[tuple[float, bytes]] = deque()
        chance = random.Random(0)
        while not self._is_closed:
            while queue and queue[0][0] <= time.monotonic():
                os.write(self._device, queue.popleft()[1])
            timeout = max(0.0, queue[0][0] - time.monotonic()) if queue else 0.1
            if not select.select([self._device], [], [], timeout)[0]:
                continue
            packet = os.read(self._device, 1 << 16)
            self.packets.append(packet)
            if chance.random() < self._loss:
                self.dropped += 1
            else:
                queue.append((time.monotonic() + self._delay_seconds, packet))


class Internet:
    """Two public hosts and one at home (`hosts`), and a `client`. It takes the place of a `Network` in `cluster_of`."""

    def __init__(self, stack: contextlib.ExitStack, delay_seconds: float, loss: float) -> None:
        self._stack = stack
        self._name = f"sdh{secrets.token_hex(3)}"
        self.router = self._add_host(9, GATEWAY)
        _shell(self.router, "sysctl -qw net.ipv4.ip_forward=1 net.ipv4.conf.all.rp_filter=0 net.ipv4.conf.default.rp_filter=0")
        self.link = self.router.call(lambda: SlowLink(delay_seconds, loss))
        stack.callback(self.link.close)
        _shell(self.router, f"ip address add {GATEWAY} dev lo; ip link set slow up; ip route add default dev slow table 100")
        self.client = self._add_public_host(8, f"{PUBLIC}.99")
        _shell(self.router, f"ip rule add priority 10 from {self.client.ip}; ip rule add priority 10 to {self.client.ip}")
        self.home_address = f"{PUBLIC}.50"
        self._home_router = self._add_public_host(7, self.home_address)
        self.hosts = [self._add_public_host(0, f"{PUBLIC}.1"), self._add_public_host(1, f"{PUBLIC}.2"), self._add_home_host(2)]

    def change_home_address(self, address: str) -> None:
        """Give the home router another public address. It forgets all connections, and the host behind it isn't told."""
        _shell(self.router, f"ip route del {self.home_address}; ip route add {address} dev port{self._home_router.number}")
        _shell(
            self._home_router,
            f"ip address add {address} dev {INTERFACE}; ip address del {self.home_address}/32 dev {INTERFACE}",
        )
        self.home_address = address

    def take_capture(self) -> bytes:
        """Return the packets that have crossed the router between the hosts since the last call."""
        packets, self.link.packets = self.link.packets, []
        return b"".join(packets)

    def _add_host(self, number: int, address: str) -> RemoteHost:
        host = RemoteHost(number, f"{self._name}-{number}", address)
        environment = {**os.environ, "PATH": PATH}
        self._stack.callback(subprocess.run, ["ip", "netns", "delete", host.namespace], env=environment, check=False)
        subprocess.run(["ip", "netns", "add", host.namespace], env=environment, check=True)
        _shell(host, "ip link set lo up")
        return host

    def _add_public_host(self, number: int, address: str) -> RemoteHost:
        host = self._add_host(number, address)
        port = f"port{number}"
        _shell(self.router, f"ip link add {port} up type veth peer name {INTERFACE} netns {host.namespace}")
        _shell(self.router, f"ip route add {address} dev {port}; ip rule add priority 20 iif {port} table 100")
        _shell(host, f"ip address add {address} dev {INTERFACE}; ip link set {INTERFACE} up")
        _shell(host, f"ip route add default via {GATEWAY} dev {INTERFACE} onlink")
        return host

    def _add_home_host(self, number: int) -> RemoteHost:
        host = self._add_host(number, f"{LAN}.11")
        _shell(self._home_router, f"ip link add lan up type veth peer name {INTERFACE} netns {host.namespace}")
        _shell(self._home_router, f"ip address add {LAN}.254/24 dev lan; sysctl -qw net.ipv4.ip_forward=1")
        self._home_router.run("nft", _NAT_RULES)
        _shell(host, f"ip address add {host.ip}/24 dev {INTERFACE}; ip link set {INTERFACE} up")
        _shell(host, f"ip route add default via {LAN}.254")
        return host


@contextlib.contextmanager
def internet(delay_seconds: float, loss: float) -> Iterator[Internet]:
    """Provide hosts whose packets each take `delay_seconds`, and are lost with the probability `loss`."""
    with contextlib.ExitStack() as stack:
        yield Internet(stack, delay_seconds, loss)


def _shell(host: Host, commands: str) -> None:
    host.run("sh", "-ec", commands)
