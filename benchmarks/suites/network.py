"""Benchmark of task networking on one node: `make bench NAME=network`. Needs root, and prints JSON.

attach_p50_ms      time to give an empty network namespace its interface, address and virtual IP rules
attach_per_s       the same operation, as sequential attachments per second
fan_out_100_ms     time until 100 namespaces that use a service route to its current tasks
cold_program_s     time to program 1,000 services of 10 tasks each into one namespace
vip_throughput_ratio, vip_connections_ratio
                   bytes and connections per second through a virtual IP, relative to a direct connection

Tasks are bare network namespaces, so the rest of task startup is not measured.
"""

from __future__ import annotations

import argparse
import json
import socket
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from ipaddress import IPv4Network
from pathlib import Path

from benchmarks.suites.agents import seconds_until
from benchmarks.support.figures import figure
from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.engine.state.values import Attachment
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService, NodeNetworks
from stackd.net.kernel.namespaces import inside
from stackd.net.overlay.isolation import IsolationFilter
from stackd.net.overlay.load_balancer import VipBackends
from stackd.net.overlay.member import OverlayMember
from stackd.net.overlay.plan import veths_of
from stackd.net.overlay.reconciler import OverlayReconciler
from stackd.net.overlay.task_rules import Ruleset, TaskRules

FRONT = NetworkId("front")
TASKS = 100
LOCAL_SUBNET = IPv4Network("10.213.0.0/20")
"""Subnet that stands in for the node's local bridge network."""


@contextmanager
def namespace() -> Iterator[str]:
    """Create a network namespace, and yield its path under /proc."""
    with subprocess.Popen(("unshare", "--net", "sh", "-c", "echo; exec sleep 600"), stdout=subprocess.PIPE) as process:
        assert process.stdout is not None
        process.stdout.readline()
        yield f"/proc/{process.pid}/ns/net"
        process.kill()


def address(number: int) -> str:
    return f"10.9.{number // 250}.{number % 250 + 1}"


def a_service(number: int, tasks: Sequence[int]) -> NetworkService:
    members = tuple(NetworkMember(task_id=TaskId(f"t{one}"), node_id=NodeId("n"), slot=one, v4=address(one)) for one in tasks)
    name = f"shop_{number}"
    return NetworkService(id=ServiceId(name), name=name, stack="shop", v4=address(5_000 + number), members=members)


def network_update(services: Sequence[NetworkService]) -> NodeNetworks:
    return NodeNetworks(
        generation=1, complete=True, networks=(DesiredNetwork(id=FRONT, name="front", services=tuple(services)),)
    )


def attach(networks: OverlayReconciler, namespaces: Sequence[str]) -> list[float]:
    """Attach each network namespace to the benchmark's task network, and return the seconds that each attachment took."""
    took: list[float] = []
    for number, file in enumerate(namespaces):
        name = f"sdbench{number}"
        plugs = veths_of(name, [Attachment(network=FRONT, v4=f"{address(number)}/16")])
        gate = IsolationFilter(str(LOCAL_SUBNET[number + 2]), LOCAL_SUBNET)
        member = OverlayMember(TaskId(f"t{number}"), name, plugs, gate.address, lambda: True, isolation=gate)
        began = time.perf_counter()
        networks.attach(member, file)
        took.append(time.perf_counter() - began)
    return took


def use_virtual_ip() -> None:
    """Send a packet to the service's virtual IP, so that this network namespace gets each change of the service at once."""
    with socket.socket(socket.AF_INET, socket.SOCK_DGRAM) as sender, suppress(OSError):  # it has no backends yet
        sender.sendto(b"", (address(5_000), 9))


def has_held_packets() -> bool:
    """Return True if a packet of this network namespace is waiting for the daemon."""
    queues = Path("/proc/thread-self/net/netfilter/nfnetlink_queue")
    return queues.exists() and any(line.split()[2] != "0" for line in queues.read_text().splitlines())


def measure_virtual_ip(server: str, client: str) -> tuple[list[float], list[float]]:
    """Return connect times and throughputs, each for a direct connection to the first task and through its service's virtual
    IP.

    The task must be the service's only backend.
    """
    program = (sys.executable, str(Path(__file__).parents[1] / "support" / "virtual_address_client.py"))
    with subprocess.Popen(("nsenter", f"--net={server}", *program, address(0)), stdout=subprocess.PIPE) as serving:
        assert serving.stdout is not None
        serving.stdout.readline()
        client_command = ("nsenter", f"--net={client}", *program, address(0), address(5_000))
        measured = json.loads(subprocess.run(client_command, check=True, stdout=subprocess.PIPE).stdout)
        serving.kill()
    return measured["took"], measured["sent"]


def measure() -> None:
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory())
        namespaces = [stack.enter_context(namespace()) for _ in range(TASKS)]
        networks = OverlayReconciler(Path(directory))
        networks.open([])
        stack.callback(networks.close)
        stack.callback(lambda: [networks.detach(TaskId(f"t{number}")) for number in range(TASKS)])
        networks.submit(network_update([a_service(0, range(5))]))
        attached = attach(networks, namespaces)
        for file in namespaces:
            inside(file, use_virtual_ip)
        seconds_until(lambda: not any(inside(file, has_held_packets) for file in namespaces), "all tasks use the virtual IP")
        changes: list[float] = []
        for number in range(5):
            began = time.perf_counter()
            networks.set_serving(TaskId(f"t{number}"), serves=True)
            changes.append(time.perf_counter() - began)
        cold = TaskRules(stack.enter_context(namespace()))
        stack.callback(cold.close)
        many: VipBackends = {address(5_000 + one): tuple(address(10 * one + two) for two in range(10)) for one in range(1_000)}
        began = time.perf_counter()
        cold.load(Ruleset(many))
        cold_seconds = time.perf_counter() - began
        for number in range(1, 5):
            networks.set_serving(TaskId(f"t{number}"), serves=False)
        took, sent = measure_virtual_ip(namespaces[0], namespaces[TASKS - 1])
        figure("attach_p50_ms", statistics.median(attached) * 1e3, "ms")
        figure("attach_per_s", len(attached) / sum(attached), "1/s")
        figure("fan_out_100_ms", statistics.median(changes) * 1e3, "ms")
        figure("cold_program_s", cold_seconds, "s")
        figure("vip_throughput_ratio", sent[1] / sent[0], "ratio")
        figure("vip_connections_ratio", took[0] / took[1], "ratio")


def main(arguments: Sequence[str]) -> int:
    argparse.ArgumentParser(prog="make bench NAME=network", description=__doc__).parse_args(arguments)
    measure()
    return 0
