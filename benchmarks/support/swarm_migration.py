"""Part of the `take-over` benchmark: migrate three hosts from Swarm to stackd and back, one stack at a time, under HTTP load.

`front` is a stateless web service on every host, and `back` is a single task with a volume. Each request uses a new connection.
One client is on an external host and calls all nodes in turn; another is on one of the nodes.
"""

from __future__ import annotations

import tempfile
import time
from pathlib import Path

from benchmarks.support.figures import figure
from tests.support.hosts.dockerd import wait_until
from tests.support.hosts.namespaces import Host
from tests.support.hosts.swarm_hosts import DB, WEB, SwarmHosts, responds, sending_requests, stack_file, swarm_hosts

HOSTS = 3
STACKS = {"front": "web", "back": "db"}
"""The stacks in migration order, each with the name of its service."""


def measure_hosts() -> None:
    """Measure failed requests and downtime during the migration. No request to `front` should fail."""
    with tempfile.TemporaryDirectory() as directory, swarm_hosts(HOSTS) as hosts:
        for name, service in STACKS.items():
            file = Path(directory, f"{name}.yaml")
            file.write_text(stack_file(service))
            hosts.deploy(name, file)
        outside = hosts.cluster.network.add_host(HOSTS)
        addresses = [node.host_of.address for node in hosts.cluster.nodes]
        with (
            sending_requests(outside, WEB, *addresses) as web,
            sending_requests(hosts.cluster[1].host_of, WEB, "127.0.0.1") as own,
        ):
            _move_all(hosts, outside, Path(directory, "stacks"))
        failed = web["failed"] + own["failed"]
        answered = web["answered"] + own["answered"]
        figure("stateless_takeover_requests_failed", failed, "requests", answered=answered)
        figure("stateless_takeover_gap_s", max(web["gap_seconds"], own["gap_seconds"]), "s")


def _move_all(hosts: SwarmHosts, outside: Host, stacks: Path) -> None:
    (db_node,) = hosts.running("back_db")
    address = hosts.cluster[db_node].host_of.address
    hosts.do("import", "swarm", "--docker-host", hosts.engines[0].url, "--to", stacks)
    for name, commands in (
        ("takeover", [("apply", "-f", stacks / one, "--in-place", "--yes") for one in STACKS]),
        ("return", [("stack", "hand-back", one) for one in STACKS]),
    ):
        began = time.monotonic()
        with sending_requests(outside, DB, address) as db:
            for command in commands:
                hosts.do(*command)
            wait_until(lambda: responds(outside, DB, address), 60, "the database stack did not become reachable again")
            time.sleep(1)
        figure(f"stateful_{name}_gap_s", db["gap_seconds"], "s", answered=db["answered"])
        figure(f"{name}_s", time.monotonic() - began, "s", hosts=HOSTS, stacks=len(STACKS))
