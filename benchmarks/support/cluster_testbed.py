"""Five hosts with one dockerd each, shared by Swarm and stackd in the cluster benchmark.

Running tasks are counted in /proc, so that polling puts no load on either orchestrator.
"""

from __future__ import annotations

import contextlib
import time
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from docker import APIClient

from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.namespaces import Host, Network, network_of_hosts
from tests.support.images.rootfs import busybox_archive

HOSTS = 5
MANAGERS = 3
TASKS = 40
POLL_SECONDS = 0.05
TIMEOUT_SECONDS = 240.0
CALL_TIMEOUT_SECONDS = 120
_SCRIPT = "trap 'exit 0' TERM; sleep 1000000 & wait; : release"


def command_of(release: str) -> list[str]:
    """Return a task command that exits immediately on SIGTERM. The release `bad` instead exits with 1 shortly after it
    starts.
    """
    return ["/bin/sh", "-c", "sleep 0.2; exit 1" if release == "bad" else f"{_SCRIPT} {release}"]


@dataclass(frozen=True)
class TaskCounts:
    """Counts of running tasks at one moment, by release and by host."""

    by_release: Counter[str]
    by_host: Counter[int]

    @property
    def total(self) -> int:
        return self.by_release.total()


class DockerHosts:
    """The benchmark's hosts, with their Docker Engines and API clients."""

    def __init__(self, network: Network, engines: Sequence[PrivateDockerd], image: str) -> None:
        self.network = network
        self.engines = engines
        self.image = image
        self.clients = [APIClient(base_url=engine.url, timeout=CALL_TIMEOUT_SECONDS) for engine in engines]

    @property
    def hosts(self) -> Sequence[Host]:
        return self.network.hosts

    def running(self) -> TaskCounts:
        """Count the running task processes. A task's host is identified by its dockerd's cgroup."""
        by_release: Counter[str] = Counter()
        by_host: Counter[int] = Counter()
        groups = {f"/{engine.group}/": number for number, engine in enumerate(self.engines)}
        for proc_dir in Path("/proc").glob("[0-9]*"):
            try:
                argv = (proc_dir / "cmdline").read_bytes().decode(errors="replace").split("\0")
                if len(argv) < 3 or not argv[2].startswith(_SCRIPT):
                    continue
                group = (proc_dir / "cgroup").read_text()
            except OSError:
                continue
            host = next((number for name, number in groups.items() if name in group), -1)
            by_release[argv[2].removeprefix(_SCRIPT).strip()] += 1
            by_host[host] += 1
        return TaskCounts(by_release, by_host)

    def containers(self) -> int:
        """Return the number of containers on all hosts, including stopped ones."""

        def count(client: Any) -> int:
            return len(client.containers(all=True))

        with ThreadPoolExecutor(HOSTS) as pool:
            return sum(pool.map(count, self.clients))

    def remove_containers(self) -> None:
        for engine in self.engines:
            engine.remove_containers()


@contextlib.contextmanager
def docker_hosts() -> Iterator[DockerHosts]:
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(HOSTS))
        engines = [
            stack.enter_context(private_dockerd(namespace=host.namespace, hostname=f"node{host.number + 1}"))
            for host in network.hosts
        ]
        images = [engine.import_image("bench:1", busybox_archive()) for engine in engines]
        for engine, image in zip(engines[1:], images[1:], strict=True):
            engine.docker("tag", image, "bench:1")
        yield DockerHosts(network, engines, "bench:1")


@dataclass
class WatchResult:
    """The duration of an operation, and the minimum and maximum number of tasks that ran during it."""

    seconds: float
    lowest: int
    highest: int


def watch(engines: DockerHosts, done: Callable[[TaskCounts], bool], began: float | None = None) -> WatchResult:
    """Poll the running tasks until `done` returns True. Raises TimeoutError."""
    began = time.monotonic() if began is None else began
    lowest, highest = TASKS, 0
    while True:
        running = engines.running()
        if running.total < lowest:  # a scan of /proc is not atomic, and can miss a task that starts during it
            lowest = min(lowest, max(running.total, engines.running().total))
        highest = max(highest, running.total)
        if done(running):
            return WatchResult(time.monotonic() - began, lowest, highest)
        if time.monotonic() - began > TIMEOUT_SECONDS:
            raise TimeoutError(f"timed out after {TIMEOUT_SECONDS:.0f} s: {running}")
        time.sleep(POLL_SECONDS)


def wait(condition: Callable[[], Any], began: float | None = None, pause: float = POLL_SECONDS) -> float:
    """Poll until `condition` is true, and return the seconds since `began`. Raises TimeoutError."""
    began = time.monotonic() if began is None else began
    while not condition():
        if time.monotonic() - began > TIMEOUT_SECONDS:
            raise TimeoutError(f"timed out after {TIMEOUT_SECONDS:.0f} s")
        time.sleep(pause)
    return time.monotonic() - began
