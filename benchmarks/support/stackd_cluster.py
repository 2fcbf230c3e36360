"""stackd on the five hosts of `cluster_testbed.py`, with the same operations as `benchmarks.peers.swarm_cluster.Swarm`."""

from __future__ import annotations

import contextlib
import tempfile
import time
from collections.abc import Iterator, Mapping
from pathlib import Path

from benchmarks.support.cluster_testbed import MANAGERS, TASKS, DockerHosts, command_of, wait
from stackd.api.cluster import UPDATE_NODE, UpdateNodeRequest
from stackd.api.control.service import APPLY, NODES, REMOVE_STACK, SERVICES, STACKS, ApplyRequest, ListRequest, NameRequest
from stackd.api.rpc.method import Empty
from stackd.api.transport.client import Client
from stackd.base.errors import StackdError
from stackd.engine.state.values import Availability, Role
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext
from stackd.spec.stack import StackSpec
from tests.support.hosts.cluster import Cluster

SERVICE = "bench_web"
BULK_PREFIX = "many"
"""Name prefix of the stacks that `create_many` creates."""
CALL_TIMEOUT_SECONDS = 30.0
"""Timeout of one API call to a manager, in seconds."""


def stack_text(
    image: str, release: str, name: str = "bench", replicas: int = TASKS, settings: Mapping[str, object] = {}
) -> str:
    """Return a stack file that is equivalent to the Swarm benchmark service, on Docker's bridge network."""
    command = "".join(f"\n      - {word!r}" for word in command_of(release)).replace("$", "$$")
    update = ", ".join(f"{key}: {value}" for key, value in settings.items())
    script = command.replace("\\'", "''")
    return f"""name: {name}
services:
  web:
    image: "{image}"
    command:{script}
    stop_grace_period: 2s
    deploy:
      replicas: {replicas}
      restart_policy: {{condition: any, delay: 0s}}
      update_config: {{{update}}}
      rollback_config: {{parallelism: 0, delay: 0s, monitor: 1ns}}
networks:
  default: {{name: bridge, external: true}}
"""


class StackdCluster:
    """A stackd cluster with one daemon per host, each using that host's dockerd."""

    name = "stackd"

    def __init__(self, engines: DockerHosts, cluster: Cluster) -> None:
        self._engines = engines
        self._cluster = cluster
        self._nodes = cluster.nodes
        self._round = 0

    def form(self) -> None:
        first, *others = self._nodes
        first.init()
        tokens = {role: self._cluster.token(role) for role in Role}
        for number, node in enumerate(others, 1):
            node.join(tokens[Role.MANAGER if number < MANAGERS else Role.WORKER], first.join_address)

    def ready(self, asked: int = 0) -> int:
        with contextlib.suppress(StackdError), self._client(asked) as client:
            return sum(node.state == "ready" for node in client.call(NODES, Empty()).items)
        return 0

    def is_down(self, number: int, asked: int = 0) -> bool:
        with contextlib.suppress(StackdError), self._client(asked) as client:
            return any(
                node.hostname == f"node{number + 1}" and node.state == "down" for node in client.call(NODES, Empty()).items
            )
        return False

    def leader(self) -> int:
        with self._client(0) as client:
            name = next(node.hostname for node in client.call(NODES, Empty()).items if node.manager_status == "leader")
        return int(name.removeprefix("node")) - 1

    def deploy(
        self,
        release: str,
        *,
        parallelism: int = 1,
        order: str = "stop-first",
        asked: int = 0,
        monitor: float = 1e-9,
        failure_action: str = "pause",
    ) -> None:
        settings = {
            "parallelism": parallelism,
            "delay": "0s",
            "order": order,
            "monitor": f"{int(monitor * 1e9)}ns",
            "failure_action": failure_action,
        }
        spec = _load_spec(stack_text(self._engines.image, release, settings=settings))
        with self._client(asked) as client:
            client.call(APPLY, ApplyRequest(stacks=(spec,), files=("bench.yaml",)))

    def rollout(self, asked: int = 0) -> str:
        with self._client(asked) as client:
            for service in client.call(SERVICES, ListRequest()).items:
                if service.name == SERVICE and service.rollout is not None:
                    return service.rollout.state
        return ""

    def remove(self) -> None:
        with self._client(0) as client:
            client.call(REMOVE_STACK, NameRequest(name="bench"))

    def set_availability(self, number: int, availability: str) -> None:
        with self._client(0) as client:
            client.call(UPDATE_NODE, UpdateNodeRequest(name=f"node{number + 1}", availability=Availability(availability)))

    def write(self, via: int) -> bool:
        self._round += 1
        try:
            with self._client(via) as client:
                client.call(UPDATE_NODE, UpdateNodeRequest(name=f"node{via + 1}", labels={"write": str(self._round)}))
        except StackdError:
            return False
        return True

    def kill_manager(self, number: int) -> None:
        self._nodes[number].kill()

    def restart_manager(self, number: int) -> None:
        self._nodes[number].start_soon()

    def pids(self, number: int) -> list[int]:
        return [self._nodes[number].pid]

    def create_many(self, number: int, via: int) -> float:
        specs = [
            _load_spec(stack_text(self._engines.image, "1", f"{BULK_PREFIX}{place}", replicas=0)) for place in range(number)
        ]
        with self._client(via) as client:
            began = time.monotonic()
            for spec in specs:
                wait(lambda spec=spec: _try_apply(client, spec))  # type: ignore[misc]
            return time.monotonic() - began

    def list_services(self, via: int) -> int:
        with self._client(via) as client:
            return len(client.call(SERVICES, ListRequest()).items)

    def remove_many(self, via: int) -> None:
        """Remove the stacks that `create_many` created."""
        with self._client(via) as client:
            wait(lambda: _try_remove_all(client))

    def _client(self, number: int) -> Client:
        return Client(self._nodes[number].host, timeout_seconds=CALL_TIMEOUT_SECONDS)


@contextlib.contextmanager
def stackd_cluster(engines: DockerHosts) -> Iterator[StackdCluster]:
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as place:
        cluster = Cluster(Path(place), engines.network, engines.engines)
        try:
            cluster.start()
            yield StackdCluster(engines, cluster)
        finally:
            cluster.close()


def _try_apply(client: Client, spec: StackSpec) -> bool:
    """Apply the stack, and return True on success. On a busy machine, a leader change can make the call fail."""
    try:
        client.call(APPLY, ApplyRequest(stacks=(spec,), files=("bench.yaml",)))
    except StackdError:
        return False
    return True


def _try_remove_all(client: Client) -> bool:
    """Remove the remaining stacks of `create_many`. Return True if all are gone, and False on an error such as a leader
    change.
    """
    try:
        for stack in client.call(STACKS, Empty()).items:
            if stack.name.startswith(BULK_PREFIX):
                client.call(REMOVE_STACK, NameRequest(name=stack.name))
        return not any(service.stack.startswith(BULK_PREFIX) for service in client.call(SERVICES, ListRequest()).items)
    except StackdError:
        return False


def _load_spec(text: str) -> StackSpec:
    return load_stack(text.encode(), LoadContext("bench.yaml", None, DictFiles({}), {})).spec
