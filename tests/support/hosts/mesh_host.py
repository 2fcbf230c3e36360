"""Runs the routing mesh of one host without a daemon: `mesh_host.py DIRECTORY MESSAGE`, where MESSAGE is JSON.

Prints a line once the rules are loaded, and exits when stdin closes.
"""

from __future__ import annotations

import sys
import time
from pathlib import Path

import msgspec

from stackd.agent.routing_mesh import find_port_holders
from stackd.net.routing_mesh.desired_state import HostWeight, MeshPort, NodeMeshPorts
from stackd.net.routing_mesh.reconciler import RoutingMeshReconciler


def parse_update(text: str) -> NodeMeshPorts:
    """Parse a mesh update of the form `{"here": HOST, "hosts": [...], "ports": {"8080": {HOST: TASKS}}}`."""
    fields = msgspec.json.decode(text)
    return NodeMeshPorts(
        here=fields["here"],
        hosts=tuple(fields["hosts"]),
        complete=True,
        entrances=tuple(
            MeshPort(
                protocol="tcp",
                number=int(number),
                service="shop_web",
                shares=tuple(HostWeight(host=host, tasks=tasks) for host, tasks in shares.items()),
            )
            for number, shares in fields["ports"].items()
        ),
    )


if __name__ == "__main__":
    mesh = RoutingMeshReconciler(Path(sys.argv[1]), find_port_holders)
    why = mesh.open()
    assert not why, why
    mesh.submit(parse_update(sys.argv[2]))
    while not mesh._loaded:
        time.sleep(0.01)
    print("ready", flush=True)
    for line in sys.stdin:
        if line.strip() == "clashes":
            print(msgspec.json.encode(mesh.conflicts).decode(), flush=True)
        elif line.strip() == "mended":
            print(mesh.repairs, flush=True)
        else:
            mesh.submit(parse_update(line))
    mesh.close()
