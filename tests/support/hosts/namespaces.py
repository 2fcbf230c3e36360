"""Network namespaces as test hosts, each with its own interface and address on one virtual switch.

Prefix a command with `enter` to run it on a host. This uses `nsenter`, because `ip netns exec` hides the cgroups. A host can be
disconnected, and traffic between two hosts can be blocked in one or both directions. Everything lives in private namespaces
that are deleted at the end, so the machine is not affected. The caller must stop the programs that it starts on a host.
"""

from __future__ import annotations

import contextlib
import os
import secrets
import subprocess
from collections.abc import Callable, Iterator
from dataclasses import dataclass

from stackd.net.kernel import namespaces

PATH = os.environ.get("PATH", "") + ":/usr/sbin:/sbin"
NET = "10.213.0"
INTERFACE = "eth0"


@dataclass(frozen=True)
class Host:
    """One test host. `number` starts at 0."""

    number: int
    namespace: str

    @property
    def address(self) -> str:
        return f"{NET}.{self.number + 1}"

    @property
    def enter(self) -> tuple[str, ...]:
        """Return the command prefix that runs a command on this host."""
        return ("nsenter", f"--net=/run/netns/{self.namespace}")

    def run(self, *command: str) -> str:
        """Run a command on this host, and return its output."""
        return _run(*self.enter, *command)

    def call[T](self, action: Callable[[], T]) -> T:
        """Call a function on this host. The sockets and threads that it creates stay there."""
        return namespaces.inside(f"/run/netns/{self.namespace}", action)


class Network:
    """A virtual switch and the hosts connected to it."""

    def __init__(self, number: int) -> None:
        self._name = f"sdh{secrets.token_hex(3)}"
        self._namespaces: list[str] = []
        self.hosts: list[Host] = []
        try:
            self._add(self._switch)
            _ip(self._switch, "link", "add", "switch", "type", "bridge")
            _ip(self._switch, "link", "set", "switch", "up")
            for host in range(number):
                self.add_host(host)
        except BaseException:
            self.close()
            raise

    @property
    def _switch(self) -> str:
        return f"{self._name}-sw"

    def add_host(self, number: int) -> Host:
        host = Host(number, f"{self._name}-{number}")
        self._add(host.namespace)
        port = self._port(host)
        _ip(self._switch, "link", "add", port, "type", "veth", "peer", "name", INTERFACE, "netns", host.namespace)
        _ip(self._switch, "link", "set", port, "master", "switch", "up")
        _ip(host.namespace, "address", "add", f"{host.address}/24", "dev", INTERFACE)
        _ip(host.namespace, "link", "set", INTERFACE, "up")
        host.run("nft", "add table inet cut; add chain inet cut input { type filter hook input priority 0; }")
        self.hosts.append(host)
        return host

    def disconnect(self, host: Host) -> None:
        """Disconnect the host from the switch."""
        _ip(self._switch, "link", "set", self._port(host), "down")

    def set_mtu(self, host: Host, mtu: int) -> None:
        """Lower the MTU of the host's switch port, so that larger packets are dropped silently."""
        _ip(self._switch, "link", "set", self._port(host), "mtu", str(mtu))

    def reconnect(self, host: Host) -> None:
        _ip(self._switch, "link", "set", self._port(host), "up")

    def block(self, source: Host, target: Host) -> None:
        """Drop all packets from `source` to `target`. The other direction is not affected."""
        target.run("nft", "add", "rule", "inet", "cut", "input", "ip", "saddr", source.address, "drop")

    def separate(self, one: Host, other: Host) -> None:
        self.block(one, other)
        self.block(other, one)

    def unblock(self, target: Host) -> None:
        """Remove all rules that drop packets sent to `target`."""
        target.run("nft", "flush", "chain", "inet", "cut", "input")

    def heal(self) -> None:
        """Reconnect all hosts and unblock all traffic."""
        for host in self.hosts:
            self.reconnect(host)
            self.unblock(host)

    def close(self) -> None:
        for namespace in reversed(self._namespaces):
            with contextlib.suppress(subprocess.CalledProcessError):
                _run("ip", "netns", "delete", namespace)
        self._namespaces.clear()

    def _add(self, namespace: str) -> None:
        self._namespaces.append(namespace)  # first, so that an interruption can't leave it behind
        _run("ip", "netns", "add", namespace)
        _ip(namespace, "link", "set", "lo", "up")

    def _port(self, host: Host) -> str:
        return f"port{host.number}"


@contextlib.contextmanager
def network_of_hosts(number: int) -> Iterator[Network]:
    """Provide `number` hosts on one switch for the duration of the block."""
    network = Network(number)
    try:
        yield network
    finally:
        network.close()


@contextlib.contextmanager
def loopback_host() -> Iterator[Host]:
    """Provide a host that has only a loopback interface, so that its addresses never change."""
    host = Host(0, f"sdh{secrets.token_hex(3)}-lo")
    _run("ip", "netns", "add", host.namespace)
    try:
        _ip(host.namespace, "link", "set", "lo", "up")
        yield host
    finally:
        _run("ip", "netns", "delete", host.namespace)


def _ip(namespace: str, *arguments: str) -> None:
    _run("ip", "-n", namespace, *arguments)


def _run(*command: str) -> str:
    done = subprocess.run(command, capture_output=True, check=True, timeout=30, env={**os.environ, "PATH": PATH})
    return done.stdout.decode()
