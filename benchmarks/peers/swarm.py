"""Baselines for the single-node benchmark: bare Docker Engine calls (the "floor") and Docker Swarm, on a private dockerd.

Every figure is in seconds, for `TASKS` containers of one static image, referenced by ID, without ports, on Docker's bridge
network. Swarm has no delays to wait for (restart delay 0, update delay 0, monitor 1 ns). A measurement polls every
POLL_SECONDS, and ends when all tasks are running or all containers are gone.

`python -m benchmarks.peers.swarm` prints one JSON line per figure. `measure_floor` and `measure_swarm` return them as a dict.
"""

from __future__ import annotations

import statistics
import time
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from typing import Any

from docker import APIClient
from docker.types import ContainerSpec, RestartPolicy, ServiceMode, TaskTemplate, UpdateConfig

from benchmarks.support.figures import figure
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.images.rootfs import busybox_archive

TASKS = 20
COMMAND = ("/bin/sh", "-c", "trap 'exit 0' TERM; sleep 1000000 & wait")
"""Container command that exits immediately on SIGTERM, so that measurements include no stop grace period."""
GRACE_SECONDS = 2
KILLS = 5
POLL_SECONDS = 0.05
TIMEOUT_SECONDS = 600.0
CALL_TIMEOUT_SECONDS = 120

Figures = dict[str, float]


def measure_floor(url: str, image: str, parallel: Iterable[int] = (1, 4, 8)) -> Figures:
    """Time how long the Docker Engine API takes to start and to remove TASKS containers, for each concurrency in `parallel`."""
    client = APIClient(base_url=url, timeout=CALL_TIMEOUT_SECONDS)
    figures: Figures = {}
    for connections in parallel:
        with ThreadPoolExecutor(connections) as pool:
            began = time.monotonic()
            containers = list(pool.map(lambda _: _run_container(client, image), range(TASKS)))
            figures[f"floor_create_{TASKS}_par{connections}"] = time.monotonic() - began
            began = time.monotonic()
            list(pool.map(lambda container: client.remove_container(container, force=True), containers))
            figures[f"floor_remove_{TASKS}_par{connections}"] = time.monotonic() - began
    return figures


def measure_floor_roll(url: str, image: str) -> Figures:
    """Time the sequential replacement of TASKS containers through the Docker Engine API: stop, remove, create, start."""
    client = APIClient(base_url=url, timeout=CALL_TIMEOUT_SECONDS)
    containers = [_run_container(client, image) for _ in range(TASKS)]
    began = time.monotonic()
    replaced = [_replace_container(client, image, container) for container in containers]
    figures = {f"floor_roll_{TASKS}": time.monotonic() - began}
    for container in replaced:
        client.remove_container(container, force=True)
    return figures


def measure_swarm(url: str, image: str, *, briefly: bool = False) -> Figures:
    """Initialize a swarm, and time a service's creation, three kinds of update, task replacement after a kill, and removal.

    With `briefly`, time only the creation and one update at parallelism 1.
    """
    client = APIClient(base_url=url, timeout=CALL_TIMEOUT_SECONDS)
    client.init_swarm(advertise_addr="127.0.0.1", listen_addr="127.0.0.1")
    service = SwarmService(client, image)
    figures: Figures = {}
    figures[f"swarm_create_{TASKS}"] = service.create()
    figures[f"swarm_roll_{TASKS}_par1_stop_first"] = service.roll(parallelism=1, order="stop-first")
    if briefly:
        return figures
    figures[f"swarm_roll_{TASKS}_par4_stop_first"] = service.roll(parallelism=4, order="stop-first")
    figures[f"swarm_roll_{TASKS}_par1_start_first"] = service.roll(parallelism=1, order="start-first")
    figures["swarm_kill_to_running"] = statistics.median(service.kill_one() for _ in range(KILLS))
    figures[f"swarm_remove_{TASKS}"] = service.remove()
    client.leave_swarm(force=True)
    return figures


class SwarmService:
    """A replicated Swarm service. Each operation returns its duration in seconds."""

    def __init__(self, client: APIClient, image: str, tasks: int = TASKS) -> None:
        self._client = client
        self._tasks = tasks
        self._image = image
        self._id = ""
        self._round = 0

    def create(self) -> float:
        began = time.monotonic()
        self._id = self._client.create_service(name="bench", **self._spec(1, "stop-first"))["ID"]
        return _wait_until(self._all_running, began)

    def roll(self, *, parallelism: int, order: str) -> float:
        """Replace every task with a rolling update."""
        self._round += 1
        version = self._client.inspect_service(self._id)["Version"]["Index"]
        began = time.monotonic()
        self._client.update_service(self._id, version, name="bench", **self._spec(parallelism, order))
        elapsed = _wait_until(self._all_running, began)
        _wait_until(lambda: len(self._containers()) == self._tasks, began)
        return elapsed

    def kill_one(self) -> float:
        """Kill one container, and wait until its replacement is running."""
        victim = self._containers()[0]
        began = time.monotonic()
        self._client.kill(victim)
        elapsed = _wait_until(
            lambda: victim not in (now := self._containers()) and len(now) == self._tasks and self._all_running(), began
        )
        time.sleep(0.5)  # let the swarm settle, so that cleanup doesn't affect the next measurement
        return elapsed

    def remove(self) -> float:
        began = time.monotonic()
        self._client.remove_service(self._id)
        return _wait_until(lambda: not self._containers(), began)

    def _spec(self, parallelism: int, order: str) -> dict[str, Any]:
        container = ContainerSpec(self._image, command=list(COMMAND), stop_grace_period=GRACE_SECONDS * 1_000_000_000)
        return {
            "task_template": TaskTemplate(
                container, restart_policy=RestartPolicy(condition="any", delay=0), force_update=self._round
            ),
            "mode": ServiceMode("replicated", self._tasks),
            "update_config": UpdateConfig(parallelism=parallelism, delay=0, monitor=1, order=order),
        }

    def _all_running(self) -> bool:
        tasks = self._client.tasks(filters={"service": self._id, "desired-state": "running"})
        current = [task for task in tasks if task["Spec"].get("ForceUpdate", 0) == self._round]
        return [task["Status"]["State"] for task in current].count("running") == self._tasks

    def _containers(self) -> list[str]:
        running = self._client.containers(filters={"label": f"com.docker.swarm.service.id={self._id}"})
        return [container["Id"] for container in running]


def prepare_image(dockerd: PrivateDockerd) -> str:
    """Import the benchmark image into dockerd, and return its ID."""
    return dockerd.import_image("bench:1", busybox_archive())


def _run_container(client: APIClient, image: str) -> str:
    body = {"Image": image, "Cmd": list(COMMAND), "HostConfig": {"NetworkMode": "bridge"}}
    container: str = client.create_container_from_config(body)["Id"]
    client.start(container)
    return container


def _replace_container(client: APIClient, image: str, container: str) -> str:
    client.kill(container, "SIGTERM")
    client.wait(container)
    client.remove_container(container)
    return _run_container(client, image)


def _wait_until(done: Callable[[], bool], began: float) -> float:
    while not done():
        if time.monotonic() - began > TIMEOUT_SECONDS:
            raise TimeoutError(f"timed out after {TIMEOUT_SECONDS:.0f} s")
        time.sleep(POLL_SECONDS)
    return time.monotonic() - began


def main(arguments: list[str] | None = None) -> int:
    """Measure bare Docker Engine calls and Swarm on a private dockerd, and print the figures."""
    with private_dockerd(isolated=True) as dockerd:
        image = prepare_image(dockerd)
        for measure in (measure_floor, measure_floor_roll, measure_swarm):
            for name, seconds in measure(dockerd.url, image).items():
                figure(name, seconds, "s")
    return 0


if __name__ == "__main__":
    raise SystemExit(main())
