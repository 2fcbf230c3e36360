"""Sends packets continuously while load balancing rules change. Runs in its own network namespace.

Each packet is counted and dropped before it leaves, so the next one starts a new connection. For each kind of rule, prints how
many packets were forwarded to a task and how many were missed.
"""

from __future__ import annotations

import contextlib
import itertools
import json
import re
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from ipaddress import IPv4Network

from stackd.net.kernel.nftables import Nft, RulesetWatcher, open_nft
from stackd.net.overlay import load_balancer
from stackd.net.overlay.load_balancer_netlink import encode_backend_update
from stackd.net.ports import rules
from stackd.net.routing_mesh import rules as mesh
from stackd.net.routing_mesh.desired_state import HostWeight, MeshPort

HERE, VIRTUAL, PORT = "192.0.2.1", "10.9.0.100", 8080
TWO, THREE = ("192.0.2.2", "192.0.2.3"), ("192.0.2.2", "192.0.2.3", "192.0.2.4")

COUNTING = """
add table ip counting
delete table ip counting
table ip counting {
    chain output {
        type filter hook output priority 0
        ct status dnat counter drop
        counter drop
    }
}
"""

Change = Callable[[tuple[str, ...], tuple[str, ...]], object]
"""A function that switches the rules from one set of backends to another."""


@contextlib.contextmanager
def published_port(nft: Nft) -> Iterator[tuple[str, Change]]:
    def change(_before: tuple[str, ...], after: tuple[str, ...]) -> None:
        nft.run(rules.render_port("bridge0", rules.HostPort("udp", PORT), [rules.PortTarget(address, 80) for address in after]))

    nft.run(rules.render_table("bridge0", IPv4Network("10.8.0.0/24")))
    change((), TWO)
    yield HERE, change
    nft.run(rules.drop_table("bridge0"))


@contextlib.contextmanager
def virtual_address(nft: Nft) -> Iterator[tuple[str, Change]]:
    watcher = RulesetWatcher()
    nft.run(load_balancer.render_table({VIRTUAL: TWO}, "eth0"))
    yield VIRTUAL, lambda before, after: watcher.load(encode_backend_update({VIRTUAL: before}, {VIRTUAL: after}))
    watcher.close()
    nft.run(f"delete table {load_balancer.TABLE}")


@contextlib.contextmanager
def large_virtual_address(nft: Nft) -> Iterator[tuple[str, Change]]:
    def behind(tasks: tuple[str, ...]) -> load_balancer.VipBackends:
        """Shift all backends with each change, so that every entry of the map is replaced."""
        return {VIRTUAL: (*tasks, *(f"192.0.2.{100 + number}" for number in range(load_balancer.NAMED_MAP_FROM)))}

    watcher = RulesetWatcher()
    nft.run(load_balancer.render_table(behind(TWO), "eth0"))
    yield VIRTUAL, lambda before, after: watcher.load(encode_backend_update(behind(before), behind(after)))
    watcher.close()
    nft.run(f"delete table {load_balancer.TABLE}")


@contextlib.contextmanager
def mesh_port(nft: Nft) -> Iterator[tuple[str, Change]]:
    def on(hosts: tuple[str, ...]) -> list[MeshPort]:
        shares = tuple(HostWeight(host=host, tasks=1) for host in hosts)
        return [MeshPort(protocol="udp", number=PORT + more, service="web", shares=shares) for more in range(len(hosts))]

    nft.run(mesh.render_table(THREE, on(TWO), HERE, has_zones=False))
    yield HERE, lambda before, after: nft.run(mesh.render_update(THREE, on(before), on(after), HERE))
    nft.run(mesh.drop_table())


def send(address: str, stop: threading.Event) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        while not stop.is_set():
            with contextlib.suppress(PermissionError):  # the counting rule dropped the packet
                client.sendto(b"", (address, PORT))


def counts(nft: Nft, address: str, change: Change, seconds: float) -> dict[str, int]:
    nft.run(COUNTING)
    stop, until = threading.Event(), time.monotonic() + seconds
    sender = threading.Thread(target=send, args=(address, stop))
    sender.start()
    try:
        for before, after in itertools.cycle(((TWO, THREE), (THREE, TWO))):
            change(before, after)
            time.sleep(0.002)
            if time.monotonic() > until:
                break
    finally:
        stop.set()
        sender.join()
    forwarded, missed = map(int, re.findall(r"packets (\d+)", nft.run("list table ip counting")))
    return {"led": forwarded, "missed": missed}


def main(seconds: float) -> None:
    subprocess.run(f"ip link set lo up; ip address add {HERE}/32 dev lo; ip route add default dev lo", shell=True, check=True)
    nft, found = open_nft(), {}
    assert nft is not None
    for kind in (published_port, virtual_address, large_virtual_address, mesh_port):
        with kind(nft) as (address, change):
            found[kind.__name__] = counts(nft, address, change, seconds)
    print(json.dumps(found))


if __name__ == "__main__":
    main(float(sys.argv[1]))
