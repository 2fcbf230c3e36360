"""Benchmark of stackd's Docker-compatible API against a Swarm manager on the same dockerd: `make bench NAME=docker-api`.

One client makes the same calls to both. The services have no replicas, so container startup is not measured. The benchmark then
copies a file out of a container, alternating between stackd's socket and dockerd's, and measures the time to the first byte of
`exec` in local and remote tasks. Needs root, dockerd and a static busybox, and takes three minutes.
"""

from __future__ import annotations

import contextlib
import json
import socket
import statistics
import sys
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from docker import APIClient
from docker.types import ContainerSpec, Placement, ServiceMode, TaskTemplate

from benchmarks.support.cluster_testbed import wait
from benchmarks.support.figures import figure, ratio
from tests.support.hosts.cluster import Cluster
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.namespaces import Network, network_of_hosts
from tests.support.images.rootfs import busybox_archive

CREATED, LISTED = 300, 400
LISTS = 15
COPIES, COPIED_MIB = 7, 256
COMMANDS = 15
IMAGE = "bench:1"
SLEEP = ["/bin/sh", "-c", "trap 'exit 0' TERM; sleep 1000000 & wait"]
_TIMEOUT_SECONDS = 60.0


class ServiceClient:
    """Client for the service endpoints of a Docker API, served by either Swarm or stackd."""

    def __init__(self, address: str) -> None:
        self.client = APIClient(base_url=address, version="1.41", timeout=_TIMEOUT_SECONDS)

    def create(self, name: str, replicas: int = 0, constraints: Sequence[str] = ()) -> None:
        task = TaskTemplate(ContainerSpec(IMAGE, command=SLEEP), placement=Placement(constraints=list(constraints)))
        self.client.create_service(task, name=name, mode=ServiceMode("replicated", replicas))

    def create_many(self) -> float:
        """Return the seconds needed to create `CREATED` services. `LISTED` services exist afterwards."""
        for number in range(LISTED - CREATED):
            self.create(f"before{number}")
        return seconds(lambda: [self.create(f"many{number}") for number in range(CREATED)])

    def list(self) -> float:
        """Return the median seconds needed to list the services as `docker service ls` does."""

        def once() -> None:
            assert len(self.client.services(status=True)) == LISTED

        return statistics.median(seconds(once) for _ in range(LISTS))

    def remove_all(self) -> None:
        for service in self.client.services():
            self.client.remove_service(service["ID"])


def seconds(action: Callable[[], object]) -> float:
    began = time.monotonic()
    action()
    return time.monotonic() - began


def measure_calls(address: str) -> dict[str, float]:
    services = ServiceClient(address)
    found = {f"create_{CREATED}_services": services.create_many(), f"service_ls_{LISTED}": services.list()}
    services.remove_all()
    return found


@contextlib.contextmanager
def send_request(path: Path, method: str, target: str, body: object = None, version: str = "1.0") -> Iterator[socket.socket]:
    """Send an HTTP request to a Unix socket, and yield the connection."""
    content = b"" if body is None else json.dumps(body).encode()
    upgrade = "Connection: Upgrade\r\nUpgrade: tcp\r\n" if version == "1.1" else ""
    head = f"{method} /v1.41{target} HTTP/{version}\r\nHost: x\r\n{upgrade}Content-Type: application/json\r\n"
    with socket.socket(socket.AF_UNIX) as connection:
        connection.settimeout(_TIMEOUT_SECONDS)
        connection.connect(str(path))
        connection.sendall(f"{head}Content-Length: {len(content)}\r\n\r\n".encode() + content)
        yield connection


def copied_mib_per_s(path: Path, container: str) -> float:
    """Return the throughput of copying a file out of a container, in MiB/s."""
    buffer, size, began = bytearray(1 << 20), 0, time.monotonic()
    with send_request(path, "GET", f"/containers/{container}/archive?path=/file") as connection:
        while received := connection.recv_into(buffer):
            size += received
    assert size > COPIED_MIB << 20, bytes(buffer[:size])
    return (size >> 20) / (time.monotonic() - began)


def first_byte_ms(path: Path, container: str) -> float:
    """Return the milliseconds from an `exec` request to the command's first output."""
    began = time.monotonic()
    exec_config = {"AttachStdout": True, "AttachStderr": True, "Cmd": ["echo", "x"]}
    with (
        send_request(path, "POST", f"/containers/{container}/exec", exec_config) as connection,
        connection.makefile("rb") as response,
    ):
        created: Any = json.loads(response.read().partition(b"\r\n\r\n")[2])
    started = {"Detach": False, "Tty": False}
    with (
        send_request(path, "POST", f"/exec/{created['Id']}/start", started, "1.1") as connection,
        connection.makefile("rb") as response,
    ):
        while response.readline() != b"\r\n":
            pass
        frame = response.read(10)
        assert frame[8:] == b"x\n", frame + response.read(1000)
    return 1000 * (time.monotonic() - began)


def measure_alternately(measure: Callable[[Path, str], float], rounds: int, *sides: tuple[Path, str]) -> list[float]:
    """Measure the targets alternately for `rounds` rounds, and return the median for each target."""
    found = [[measure(*side) for side in sides] for _ in range(rounds)]
    return [statistics.median(values) for values in zip(*found, strict=True)]


def measure_proxy_overhead(cluster: Cluster, engine: PrivateDockerd) -> None:
    """Compare file copies and `exec` through stackd's socket with the same calls directly to dockerd."""
    ours, own = cluster[0].data / "docker.sock", engine.socket
    services = ServiceClient(f"unix://{ours}")
    names = []
    for node in cluster.nodes:
        services.create(f"on-{node.name}", 1, [f"node.hostname=={node.name}"])
        wait(lambda node=node: _running_task_id(services, f"on-{node.name}"))  # type: ignore[misc]
        names.append(f"on-{node.name}.1.{_running_task_id(services, f'on-{node.name}')}")
    local_container, remote_container, process = names
    engine.docker("exec", local_container, "dd", "if=/dev/zero", "of=/file", "bs=1M", f"count={COPIED_MIB}")
    proxied, direct = measure_alternately(copied_mib_per_s, COPIES, (ours, local_container), (own, local_container))
    ratio("pass_through_throughput_ratio", proxied, direct, unit_of_both="MiB/s")
    on_own, on_other, in_process = measure_alternately(
        first_byte_ms, COMMANDS, (own, local_container), (ours, remote_container), (ours, process)
    )
    figure("exec_first_byte_other_node_ms", on_other - on_own, "ms", other_node=on_other, own_engine=on_own)
    figure("exec_first_byte_process_ms", in_process - on_own, "ms", other_node=in_process, own_engine=on_own)


def _running_task_id(services: ServiceClient, name: str) -> str:
    """Return the ID of the service's running task, or "" if there is none yet."""
    tasks = services.client.tasks(filters={"service": name, "desired-state": "running"})
    return next((str(task["ID"]) for task in tasks if task["Status"]["State"] == "running"), "")


@contextlib.contextmanager
def engines(network: Network) -> Iterator[list[PrivateDockerd]]:
    """Start a private dockerd on every host except the last."""
    with contextlib.ExitStack() as stack:
        found = []
        for host in network.hosts[:-1]:
            engine = stack.enter_context(private_dockerd(namespace=host.namespace, hostname=f"node{host.number + 1}"))
            engine.import_image(IMAGE, busybox_archive())
            found.append(engine)
        yield found


def main(arguments: Sequence[str] = ()) -> int:
    with contextlib.ExitStack() as stack:
        path = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="stackd-bench-")))
        network = stack.enter_context(network_of_hosts(3))
        first, second = stack.enter_context(engines(network))
        address = network.hosts[0].address
        swarm = APIClient(base_url=first.url, timeout=_TIMEOUT_SECONDS)
        swarm.init_swarm(advertise_addr=address, listen_addr=address)
        peer = measure_calls(first.url)
        swarm.leave_swarm(force=True)

        first.docker("save", "-o", str(path / "image.tar"), IMAGE)
        cluster = Cluster(path, network, [first, second, None])
        stack.callback(cluster.close)
        cluster.start()
        cluster.form(managers=1)
        loaded = cluster[2].cli("image", "load", path / "image.tar")
        assert loaded.code == 0, loaded.err
        ours = measure_calls(f"unix://{cluster[0].data}/docker.sock")
        for name, value in ours.items():
            ratio(f"{name}_over_swarm", value, peer[name])
        measure_proxy_overhead(cluster, first)
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
