"""Runs the routing mesh of one host without a daemon: `mesh_host.py DIRECTORY MESSAGE`, where MESSAGE is JSON.

Prints a line once the rules are loaded, and exits when stdin closes.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

import msgspec

from stackd.agent.routing_mesh import holders
from stackd.net.routing_mesh.desired_state import Entrance, NodeEntrances, Share
from stackd.net.routing_mesh.reconciler import Mesh


def entrances_of(text: str) -> NodeEntrances:
    """Parse a mesh update of the form `{"here": HOST, "hosts": [...], "ports": {"8080": {HOST: TASKS}}}`."""
    said = msgspec.json.decode(text)
    return NodeEntrances(
        here=said["here"],
        hosts=tuple(said["hosts"]),
        complete=True,
        entrances=tuple(
            Entrance(
                protocol="tcp",
                number=int(number),
                service="shop_web",
                shares=tuple(Share(host=host, tasks=tasks) for host, tasks in shares.items()),
            )
            for number, shares in said["ports"].items()
        ),
    )


if __name__ == "__main__":
    mesh = Mesh(Path(sys.argv[1]), holders)
    why = mesh.open()
    assert not why, why
    mesh.heed(entrances_of(sys.argv[2]))
    while not mesh._loaded:
        time.sleep(0.01)
    print("ready", flush=True)
    for line in sys.stdin:
        if line.strip() == "clashes":
            print(msgspec.json.encode(mesh.clashes).decode(), flush=True)
        elif line.strip() == "mended":
            print(mesh.mended, flush=True)
        else:
            mesh.heed(entrances_of(line))
    mesh.close()
