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

from stackd.net.kernel.nftables import Nft, Vigil, open_nft
from stackd.net.overlay import load_balancer as balance
from stackd.net.overlay.load_balancer_netlink import moves
from stackd.net.ports import rules as ports
from stackd.net.routing_mesh import rules as mesh
from stackd.net.routing_mesh.desired_state import Entrance, Share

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
        nft.run(ports.lead("bridge0", ports.Place("udp", PORT), [ports.Target(address, 80) for address in after]))

    nft.run(ports.table("bridge0", IPv4Network("10.8.0.0/24")))
    change((), TWO)
    yield HERE, change
    nft.run(ports.drop_table("bridge0"))


@contextlib.contextmanager
def virtual_address(nft: Nft) -> Iterator[tuple[str, Change]]:
    vigil = Vigil()
    nft.run(balance.load({VIRTUAL: TWO}, "eth0"))
    yield VIRTUAL, lambda before, after: vigil.load(moves({VIRTUAL: before}, {VIRTUAL: after}))
    vigil.close()
    nft.run(f"delete table {balance.TABLE}")


@contextlib.contextmanager
def port_of_the_mesh(nft: Nft) -> Iterator[tuple[str, Change]]:
    def on(hosts: tuple[str, ...]) -> list[Entrance]:
        shares = tuple(Share(host=host, tasks=1) for host in hosts)
        return [Entrance(protocol="udp", number=PORT + more, service="web", shares=shares) for more in range(len(hosts))]

    nft.run(mesh.table(THREE, on(TWO), HERE, has_zones=False))
    yield HERE, lambda before, after: nft.run(mesh.change(THREE, on(before), on(after), HERE))
    nft.run(mesh.drop_table())


def send(address: str, over: threading.Event) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        while not over.is_set():
            with contextlib.suppress(PermissionError):  # the counting rule dropped the packet
                client.sendto(b"", (address, PORT))


def counts(nft: Nft, address: str, change: Change, seconds: float) -> dict[str, int]:
    nft.run(COUNTING)
    over, until = threading.Event(), time.monotonic() + seconds
    sender = threading.Thread(target=send, args=(address, over))
    sender.start()
    try:
        for before, after in itertools.cycle(((TWO, THREE), (THREE, TWO))):
            change(before, after)
            time.sleep(0.002)
            if time.monotonic() > until:
                break
    finally:
        over.set()
        sender.join()
    led, missed = map(int, re.findall(r"packets (\d+)", nft.run("list table ip counting")))
    return {"led": led, "missed": missed}


def main(seconds: float) -> None:
    subprocess.run(f"ip link set lo up; ip address add {HERE}/32 dev lo; ip route add default dev lo", shell=True, check=True)
    nft, found = open_nft(), {}
    assert nft is not None
    for kind in (published_port, virtual_address, port_of_the_mesh):
        with kind(nft) as (address, change):
            found[kind.__name__] = counts(nft, address, change, seconds)
    print(json.dumps(found))


if __name__ == "__main__":
    main(float(sys.argv[1]))
