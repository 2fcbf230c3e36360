"""Load test helpers: services on all nodes of a cluster, and clients that request them from several places."""

from __future__ import annotations

import contextlib
import json
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

from stackd.agent.executor.task_dir import TaskDirectory
from tests.support.clients import steady_requests
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.rootfs import python_archive

PORT = 8090
IMAGE = "python:3-alpine"

PAGE = """
import os, signal, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Hello(BaseHTTPRequestHandler):
    def do_GET(self):
        time.sleep(0.02)
        self.send_response(200)
        self.end_headers()
        self.wfile.write(b"hello\\n")
    def log_message(self, *_):
        pass
ThreadingHTTPServer.request_queue_size = 100
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
ThreadingHTTPServer(("", 80), Hello).serve_forever()
"""
"""An HTTP server that exits immediately on SIGTERM, even in the middle of a request."""


@contextlib.contextmanager
def process_cluster() -> Iterator[Cluster]:
    """Start three managers that use the process executor."""
    with cluster_of(3) as cluster:
        cluster.form(managers=3)
        yield cluster


@contextlib.contextmanager
def mixed_cluster() -> Iterator[Cluster]:
    """Start three managers. The third uses the Docker executor, and the others use the process executor."""
    with contextlib.ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="stackd-cluster-", ignore_cleanup_errors=True)))
        network = stack.enter_context(network_of_hosts(3))
        place = network.hosts[2].namespace
        engine = stack.enter_context(private_dockerd(namespace=place, hostname="node3", firewall=True))
        engine.import_image(IMAGE, python_archive())
        cluster = Cluster(home, network, [None, None, engine])
        stack.callback(cluster.close)
        cluster.start()
        cluster.form(managers=3)
        yield cluster


SERVICES = {"web": f'ports: ["{PORT}:80"]', "inner": "labels: {reached: by name}"}
"""The services that the load test updates, each with the stack file line that distinguishes it."""


def stack(release: str, order: str) -> str:
    services = "".join(
        f"""
  {name}:
    image: {IMAGE}
    command: [python3, -c, {json.dumps(PAGE)}]
    environment: {{RELEASE: "{release}"}}
    {more}
    deploy:
      replicas: 3
      restart_policy: {{delay: 100ms}}
      update_config: {{monitor: 100ms, order: {order}}}"""
        for name, more in SERVICES.items()
    )
    return f"""
name: many
x-stackd:
  executor: auto
  drain_time: 5s  # a busy machine may take longer than the usual second for an answer
services:{services}
  client:
    image: {IMAGE}
    command: [sleep, "1000"]
    deploy: {{mode: global}}
"""


def deploy(node: ClusterNode, release: str, order: str, *options: str) -> None:
    """Deploy a version of the load test's services, and wait for them to converge."""
    file = Path(node.home / "many.yaml")
    file.write_text(stack(release, order))
    _run(node, "apply", *options, "-f", str(file))


def process_in(node: ClusterNode, service: str) -> str:
    """Return the PID of the process that holds the namespaces of the service's task on this node."""
    records = [TaskDirectory(path).record() for path in (node.data / "process" / "tasks").iterdir()]
    return next(record.init.split()[0] for record in records if record is not None and record.service == service)


def inside(node: ClusterNode, service: str, *command: str) -> str:
    """Run a command in the namespaces of the service's task on this node, and return its output."""
    return node.host_of.run("nsenter", "--target", process_in(node, service), "--net", "--mount", *command)


def lookup(node: ClusterNode, service: str, name: str) -> list[str]:
    """Resolve `name` inside a task, and return its IPv4 addresses."""
    script = f"import socket; print(*sorted({{one[4][0] for one in socket.getaddrinfo('{name}', 80, socket.AF_INET)}}))"
    return inside(node, service, "python3", "-c", script).split()


def scale(node: ClusterNode, replicas: int) -> None:
    """Scale each service to `replicas`, and wait for it to converge."""
    _run(node, "service", "scale", *(f"many_{name}={replicas}" for name in SERVICES))


def roll_back(node: ClusterNode) -> None:
    """Roll each service back to its previous release, and wait for it to converge."""
    for name in SERVICES:
        _run(node, "service", "rollback", f"many_{name}")


def _run(node: ClusterNode, *command: str) -> None:
    done = node.cli(*command)
    assert done.code == 0, f"{done.err}\n{node.report()}"


def drain(node: ClusterNode, other: ClusterNode) -> None:
    """Drain the node `other`, then make it active again."""
    for availability in ("drain", "active"):
        _run(node, "node", "update", "--availability", availability, other.name)


def lose_leader(cluster: Cluster, release: str, order: str) -> None:
    """Kill and restart the leader during an update. Return when the update is complete and all nodes are ready."""
    leader = cluster.leader()
    node = next(one for one in cluster.nodes if one is not leader)
    before = {task.id for task in node.running_tasks("many_web")}
    deploy(node, release, order, "--detach")
    cluster.eventually(lambda: {task.id for task in node.running_tasks("many_web")} - before, "the update is under way")
    leader.kill()
    leader.start_soon()
    cluster.leader([node])  # commands are refused during the election
    deploy(node, release, order)
    leader.wait_started()
    cluster.until_ready(len(cluster.nodes))


class LoadClients:
    """HTTP load from four places. Each place runs `each` concurrent clients, with a new connection per request.

    - A node requests its own published port.
    - A node requests another node's published port.
    - A task requests the virtual IP of the service that has no published port.
    - A host outside the cluster requests all nodes in turn.
    """

    def __init__(self, cluster: Cluster, each: int = 1) -> None:
        one, two, three = cluster.nodes[:3]
        (virtual,) = cluster.eventually(
            lambda: lookup(two, "many_client", "inner"), "the service name resolves in the client task"
        )
        task = ("nsenter", "--target", process_in(two, "many_client"), "--net")
        outside = cluster.network.add_host(len(cluster.network.hosts))
        places = (
            (one.host_of.enter, PORT, "127.0.0.1"),
            (three.host_of.enter, PORT, two.host_of.address),
            (task, 80, virtual),
            (outside.enter, PORT, ",".join(node.host_of.address for node in cluster.nodes)),
        )
        self._processes = [
            subprocess.Popen(
                [*enter, sys.executable, steady_requests.__file__, str(port), host, str(each)],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                text=True,
            )
            for enter, port, host in places
        ]

    def counted(self) -> tuple[int, int]:
        """Return the numbers of responses and failed requests so far."""
        counts = []
        for process in self._processes:
            assert process.stdin is not None
            assert process.stdout is not None
            process.stdin.write("\n")
            process.stdin.flush()
            counts.append([int(word) for word in process.stdout.readline().split()])
        return sum(answered for answered, _ in counts), sum(failed for _, failed in counts)

    def answered(self) -> int:
        return self.counted()[0]

    def end(self) -> list[tuple[int, list[str]]]:
        """Stop the clients, and return the response count and the failures for each place."""
        results = [json.loads(process.communicate(timeout=30)[0]) for process in self._processes]
        return [(one["answered"], one["faults"]) for one in results]
