"""A real cluster for tests: each host is a network namespace with its own `stackd daemon`.

Nodes are `RunningNode`s, so tests observe them only from outside: through the CLI, the local API and the Docker Engines. Hosts
get their own hostnames (`node1`, ...), because all namespaces share one machine. Teardown kills all daemons and tasks and
removes their resources, whatever state a test left them in.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
import re
import shutil
import signal
import subprocess
import tempfile
import uuid
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import Any

from stackd.agent.executor.network.proxy_namespace import remove_proxy_dir
from stackd.api.cluster import JOIN_TOKEN, JoinTokenRequest
from stackd.api.control.service import NODES
from stackd.api.node import INIT_CLUSTER, JOIN_CLUSTER, LOCAL_NODE, InitRequest, JoinClusterRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import NodeView, TaskView
from stackd.base.errors import StackdError
from stackd.engine.state.values import Role
from stackd.ingress.haproxy_process import stop_proxy
from stackd.net.constants import WIREGUARD_DEVICE_PREFIX
from tests.support.hosts.dockerd import PrivateDockerd
from tests.support.hosts.namespaces import Host, Network, network_of_hosts
from tests.support.hosts.node import WAIT_SECONDS, RunningNode, alive, poll_until
from tests.support.hosts.shared_state import proxy_directories
from tests.support.hosts.warm_cli import Fork

PORT = 2377


class ClusterNode(RunningNode):
    """A cluster node that runs `stackd daemon` on its host. A change to `command` takes effect at the next start."""

    def __init__(self, home: Path, host: Host, name: str, engine: PrivateDockerd | None = None) -> None:
        super().__init__(home, "process" if engine is None else "docker", engine)
        self.host_of = host
        self.where = host.enter
        self.name = name
        self.port = PORT
        self.command: tuple[str, ...] = ("daemon",)
        self.options: tuple[str, ...] = ()
        self.environment: dict[str, str] = {}

    @property
    def address(self) -> str:
        return f"{self.host_of.address}:{self.port}"

    @property
    def join_address(self) -> str:
        return f"{self.host_of.address}:{self.port + 2}"

    @property
    def log(self) -> Path:
        """Return the path of the daemon's log file, which is kept across restarts."""
        return self.home / "daemon.log"

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def exit_code(self) -> int | None:
        """Return the daemon's exit code, or None while it runs. A negative value is a signal number."""
        return self._process.poll() if self._process is not None else None

    def launch(self) -> subprocess.Popen[bytes] | Fork:
        """Start the daemon without waiting for it."""
        daemon = [
            *self.command,
            "--data-dir",
            str(self.data),
            "--executor",
            self.executor,
            "--log-level",
            "info",
            *self.options,
        ]
        if self.engine is not None:
            daemon += ["--docker-host", self.engine.url]
        account = {"env": {**os.environ, "STACKD_DATA_DIR": str(self.data), **self.environment}}
        return self._start_daemon(daemon, account, enter=self.host_of.enter, hostname=self.name, number=self.host_of.number)

    def start_soon(self) -> None:
        """Start the daemon in the background. Use `wait_started` to wait until it responds."""
        self._process = self.launch()

    def wait_started(self) -> None:
        self.eventually(self._responds, f"{self.name} answers")

    def signal(self, number: signal.Signals) -> None:
        """Send a signal to the daemon, for example to pause or resume it."""
        os.kill(self.pid, number)

    def resume(self) -> None:
        self.signal(signal.SIGCONT)

    @property
    def state(self) -> str:
        """Return the state that the node reports (idle, worker, manager, ...), or "" if it doesn't respond."""
        with contextlib.suppress(StackdError), self.client() as client:
            return client.call(LOCAL_NODE, Empty()).state
        return ""

    @property
    def waiting_for(self) -> str:
        """Return what the node says it is waiting for, or "" once it has its role and a session with a manager.

        Other nodes may still report its state from before the daemon started.
        """
        with contextlib.suppress(StackdError), self.client() as client:
            return client.call(LOCAL_NODE, Empty()).message
        return "a response"

    @property
    def id(self) -> str:
        with self.client() as client:
            return client.call(LOCAL_NODE, Empty()).node_id

    def init(self) -> None:
        """Create a cluster that doesn't encrypt yet, like an upgraded one. Otherwise every test would pay for wireguard-go."""
        with self.client() as client:
            client.call(INIT_CLUSTER, InitRequest(listen=self.address, advertise=self.address, encrypts_by_default=False))

    def join(self, token: str, manager: str, availability: str = "active") -> None:
        request = JoinClusterRequest(
            token=token, manager=manager, listen=self.address, advertise=self.address, availability=availability
        )
        with self.client() as client:
            client.call(JOIN_CLUSTER, request)

    def nodes(self) -> dict[str, NodeView]:
        """Return the cluster's nodes by hostname, as this manager sees them."""
        with self.client() as client:
            return {node.hostname: node for node in client.call(NODES, Empty()).items}

    def running_tasks(self, service: str = "") -> list[TaskView]:
        return [task for task in self.tasks(service) if task.state == "running"]

    def power_off(self) -> None:
        """Kill the daemon, its helpers, Docker and every task, and keep their files."""
        self.kill()
        if self.engine is not None:
            self.engine.power_off()
        self.eventually(self._is_killed, "no process is left")
        self._end_proxy()

    def reboot(self) -> None:
        """Cut the power, and start Docker and the daemon again. That daemon sees another boot ID."""
        self.power_off()
        boot_id = self.home / "boot_id"
        boot_id.write_text(f"{uuid.uuid4()}\n")
        if self.engine is not None:
            self.engine.start()
        script = 'mount --bind "$0" /proc/sys/kernel/random/boot_id && exec "$@"'
        program = self.program
        self.program = ("unshare", "--mount", "--propagation", "slave", "sh", "-c", script, str(boot_id), *program)
        try:
            self.start()
        finally:
            self.program = program

    def clear(self) -> None:
        """Kill the daemon, then every task, and remove their resources. A running daemon would start new tasks."""
        if self._process is not None:
            with contextlib.suppress(ProcessLookupError):
                self._process.kill()
            self._process.wait()
        self.eventually(self._is_killed, "no process is left")
        if self.engine is not None:
            self.engine.remove_containers(self.containers)
        self._end_proxy()
        self._end_encryption()
        self._unmount()
        self._remove_groups()

    def _end_proxy(self) -> None:
        """Stop the ingress proxy. It is not the daemon's child, and its command line doesn't name the data directory."""
        for directory in proxy_directories(self.data / self.executor):
            stop_proxy(directory)
            remove_proxy_dir(directory)

    def _end_encryption(self) -> None:
        """Stop wireguard-go by deleting its device. It outlives the daemon, and would keep the network namespace alive."""
        with contextlib.suppress(subprocess.CalledProcessError):  # the host may be gone
            # A test that has changed the data directory leaves a device of another name.
            for device in re.findall(rf"\b{WIREGUARD_DEVICE_PREFIX}\w+", self.host_of.run("ip", "-brief", "link")):
                self.host_of.run("ip", "link", "delete", device)

    def _is_killed(self) -> bool:
        """Kill the node's remaining processes. Return True if there were none."""
        left = self._all_processes()
        for pid in left:
            with contextlib.suppress(ProcessLookupError):
                os.kill(pid, signal.SIGKILL)
        return not left

    def _all_processes(self) -> list[int]:
        """Return the PIDs of the daemon and its task monitor processes, found by command line, and of all processes in the
        tasks' cgroups.
        """
        found = set(self._processes())
        for group in self._groups():
            for path in [group / "cgroup.procs", *group.rglob("cgroup.procs")]:
                with contextlib.suppress(OSError):
                    found.update(map(int, path.read_text().split()))
        return [pid for pid in found if alive(pid)]

    def _groups(self) -> list[Path]:
        digest = hashlib.sha256(os.fsencode(self.data / "process")).hexdigest()[:12]
        return [path for place in ("*/", "") for path in Path("/sys/fs/cgroup").glob(f"{place}stackd-{digest}")]

    def _remove_groups(self) -> None:
        for group in self._groups():
            for path in sorted((path for path in group.rglob("*") if path.is_dir()), reverse=True):
                with contextlib.suppress(OSError):
                    path.rmdir()
            with contextlib.suppress(OSError):
                group.rmdir()

    def _unmount(self) -> None:
        points = [line.split()[4] for line in Path("/proc/self/mountinfo").read_text().splitlines()]
        for point in reversed([point for point in points if point.startswith(f"{self.data}/")]):
            subprocess.run(["umount", "--lazy", point], check=False, capture_output=True)


class Cluster:
    """Nodes on the hosts of one virtual switch. `form` joins them into a cluster."""

    def __init__(self, home: Path, network: Network, engines: Sequence[PrivateDockerd | None]) -> None:
        self.network = network
        self.nodes: list[ClusterNode] = []
        for host, engine in zip(network.hosts, engines, strict=True):
            name = f"node{host.number + 1}"
            (home / name).mkdir(exist_ok=True)
            self.nodes.append(ClusterNode(home / name, host, name, engine))

    def __getitem__(self, number: int) -> ClusterNode:
        return self.nodes[number]

    def named(self, hostname: str) -> ClusterNode:
        return next(node for node in self.nodes if node.name == hostname)

    def start(self) -> None:
        """Start all daemons concurrently, and wait until they respond."""
        for node in self.nodes:
            node.start_soon()
        for node in self.nodes:
            node.wait_started()

    def form(self, managers: int) -> None:
        """Initialize a cluster on the first node, join the others, and wait until all are ready.

        The first `managers` nodes become managers.
        """
        first = self.nodes[0]
        first.init()
        for place, node in enumerate(self.nodes[1:], 1):
            node.join(self.token(Role.MANAGER if place < managers else Role.WORKER), first.join_address)
        self.until_ready(managers)

    def token(self, role: Role, node: ClusterNode | None = None) -> str:
        with (node or self.nodes[0]).client() as client:
            return client.call(JOIN_TOKEN, JoinTokenRequest(role=role)).token

    def until_ready(self, managers: int) -> None:
        def ready() -> bool:
            nodes = self.managers()[0].nodes().values()
            statuses = [node.manager_status for node in nodes if node.manager_status]
            return (
                len(nodes) == len(self.nodes)
                and all(node.state == "ready" for node in nodes)
                and len(statuses) == managers
                and set(statuses) <= {"leader", "reachable"}
                and not any(node.waiting_for for node in self.nodes)
            )

        self.eventually(ready, "all nodes are ready")

    def managers(self) -> list[ClusterNode]:
        """Return the nodes that currently report themselves as managers."""
        return [node for node in self.nodes if node.is_running and node.state == "manager"]

    def leader(self, among: Sequence[ClusterNode] | None = None) -> ClusterNode:
        """Wait until the cluster has a leader, and return it."""

        def leading() -> ClusterNode | None:
            for node in among or self.managers():
                with contextlib.suppress(StackdError):
                    for name, view in node.nodes().items():
                        if view.manager_status == "leader":
                            return self.named(name)
            return None

        found: ClusterNode = self.eventually(leading, "the cluster has a leader")
        return found

    def eventually(self, probe: Callable[[], Any], what: str, seconds: float = WAIT_SECONDS) -> Any:
        """Poll a condition until its result is true, and return the result. Connection errors are retried."""
        return poll_until(probe, what, seconds, self.report)

    def report(self) -> str:
        return "\n".join(f"===== {node.name} ({node.state or 'silent'})\n{node.report()}" for node in self.nodes)

    def close(self) -> None:
        """Tear down all nodes, even if the teardown of one fails."""
        with contextlib.ExitStack() as stack:
            for node in self.nodes:
                stack.callback(node.clear)


@contextlib.contextmanager
def cluster_of(
    number: int,
    *,
    engines: Sequence[PrivateDockerd | None] = (),
    home: Path | None = None,
    started: bool = True,
    network: Network | None = None,
) -> Iterator[Cluster]:
    """Provide `number` hosts with a daemon on each, and remove them afterwards.

    The first nodes use `engines`; the others use the process executor. Pass `network` to use existing hosts.
    """
    place = home or Path(tempfile.mkdtemp(prefix="stackd-cluster-"))
    try:
        with contextlib.nullcontext(network) if network else network_of_hosts(number) as hosts:
            cluster = Cluster(place, hosts, [*engines, *[None] * (number - len(engines))])
            try:
                if started:
                    cluster.start()
                yield cluster
            finally:
                cluster.close()
    finally:
        if home is None:
            shutil.rmtree(place, ignore_errors=True)
