"""Benchmark of one node against bare Docker Engine calls (the "floor") and Docker Swarm: `make bench NAME=single-node`.

Swarm runs on a separate dockerd in the same run. Both services have 20 tasks of one image (by ID), restart delay 0, monitor 1
ns, no ports and the bridge network. The floor is a plain client that makes the same create and start calls, four at a time; for
updates, it replaces one container at a time. Needs root, dockerd and a static busybox.
"""

from __future__ import annotations

import argparse
import statistics
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

import docker

from benchmarks.peers.swarm import COMMAND, POLL_SECONDS, TASKS, measure_floor, measure_floor_roll, measure_swarm, prepare_image
from benchmarks.support.figures import figure, ratio
from stackd.api.control.service import APPLY, REMOVE_STACK, UPDATE, WATCH, ApplyRequest, ListRequest, NameRequest, UpdateRequest
from stackd.api.transport.client import Client
from stackd.api.views import ServiceView
from stackd.spec.files import DictFiles
from stackd.spec.load import load_stack
from stackd.spec.load_context import LoadContext
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd, wait_until

WAIT_SECONDS = 600.0
IDLE_SECONDS = 20.0
KILLS = 5
STARTS = 9
STACKD = (sys.executable, "-m", "stackd.cli")
SERVICE = "bench_web"


BRIDGE_NETWORK = """networks:
  default: {name: bridge, external: true}
"""


def stack_text(
    image: str, name: str = "bench", replicas: int = TASKS, executor: str = "docker", networks: str = BRIDGE_NETWORK
) -> str:
    """Return the benchmark's stack file, with the same settings as the Swarm service.

    By default the service uses only Docker's bridge network. With an empty `networks`, it uses the stack's default network.
    """
    command = ", ".join(f'"{word}"' for word in COMMAND)
    return f"""name: {name}
x-stackd: {{executor: {executor}}}
services:
  web:
    image: "{image}"
    command: [{command}]
    stop_grace_period: 2s
    deploy:
      replicas: {replicas}
      restart_policy: {{condition: any, delay: 0s}}
      update_config: {{parallelism: 1, delay: 0s, monitor: 1ns, order: stop-first}}
{networks}"""


class BenchNode:
    """A running `stackd up` with a client. `executor` is the service's executor, and `options` are extra arguments for `up`."""

    def __init__(self, directory: Path, image: str, executor: str, *options: str) -> None:
        self.image = image
        self.executor = executor
        self.source = directory / "stacks"
        self.data_dir = directory / "data"
        self.source.mkdir(parents=True)
        arguments = ("up", str(self.source), "--data-dir", str(self.data_dir), *options)
        self.process = subprocess.Popen([*STACKD, *arguments], stderr=subprocess.DEVNULL, start_new_session=True)
        wait_until((self.data_dir / "stackd.sock").exists, 30, "stackd did not start")
        self.client = Client(f"unix://{self.data_dir}/stackd.sock", timeout_seconds=WAIT_SECONDS)

    def close(self) -> None:
        """Stop the daemon and all its tasks."""
        self.client.close()
        subprocess.run([*STACKD, "down", "--data-dir", str(self.data_dir)], timeout=120, check=False, capture_output=True)
        self.process.terminate()
        self.process.wait(30)

    def apply(self, text: str) -> None:
        loaded = load_stack(text.encode(), LoadContext("bench.yaml", None, DictFiles({}), {}))
        self.client.call(APPLY, ApplyRequest(stacks=(loaded.spec,), files=("bench.yaml",)))

    def until(self, condition: Callable[[ServiceView], bool]) -> None:
        """Watch service updates from the daemon until the benchmark service satisfies `condition`."""
        for services in self.client.stream(WATCH, ListRequest()):
            if any(service.name == SERVICE and condition(service) for service in services.items):
                return
        raise RuntimeError("the daemon closed the watch stream")


class DockerBenchNode(BenchNode):
    """A stackd node that runs its tasks on a Docker Engine."""

    def __init__(self, engine: PrivateDockerd, image: str, directory: Path) -> None:
        super().__init__(directory, image, "docker", "--docker-host", engine.url)
        self.engine = engine
        self.docker = docker.APIClient(base_url=engine.url, timeout=120)

    def containers(self) -> list[str]:
        return [one["Id"] for one in self.docker.containers(all=True, filters={"label": f"stackd.service={SERVICE}"})]


@contextmanager
def docker_node() -> Iterator[DockerBenchNode]:
    """Start a stackd node on a private dockerd, and remove both on exit."""
    with private_dockerd() as engine, tempfile.TemporaryDirectory(prefix="stackd-bench-") as directory:
        node = DockerBenchNode(engine, prepare_image(engine), Path(directory))
        try:
            yield node
        finally:
            node.close()


def save_image(archive: Path) -> None:
    """Save the benchmark image as an archive, for a node without Docker Engine."""
    with private_dockerd() as engine:
        engine.docker("save", "-o", str(archive), prepare_image(engine))


@contextmanager
def node_without_engine(directory: Path, archive: Path) -> Iterator[BenchNode]:
    """Start a node that runs container images with the process executor, and load the benchmark image."""
    node = BenchNode(directory / "node", "bench:1", "container", "--executor", "process")
    try:
        host = f"unix://{node.data_dir}/stackd.sock"
        subprocess.run([*STACKD, "image", "load", str(archive), "--name", node.image, "--host", host], check=True, timeout=60)
        yield node
    finally:
        node.close()


def poll_until(condition: Callable[[], bool], failure: str) -> None:
    """Poll until `condition` holds. The interval is the same as for Swarm, because each poll costs dockerd time."""
    deadline = time.monotonic() + WAIT_SECONDS
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(failure)
        time.sleep(POLL_SECONDS)


def seconds(action: Callable[[], None]) -> float:
    start = time.monotonic()
    action()
    return time.monotonic() - start


def create(node: BenchNode, networks: str = BRIDGE_NETWORK, tasks: int = TASKS) -> float:
    def action() -> None:
        node.apply(stack_text(node.image, replicas=tasks, executor=node.executor, networks=networks))
        node.until(lambda service: service.running == tasks)

    return seconds(action)


def roll(node: BenchNode, parallelism: int, order: str, tasks: int = TASKS) -> float:
    def action() -> None:
        request = UpdateRequest(name=SERVICE, force=True, parallelism=parallelism, order=order)
        version = node.client.call(UPDATE, request).spec_version
        node.until(lambda service: service.spec_version >= version and service.updated == service.running == tasks)

    return seconds(action)


def kill_to_running(node: DockerBenchNode) -> float:
    def once() -> None:
        victim = node.docker.containers(filters={"label": f"stackd.service={SERVICE}"})[0]["Id"]
        node.docker.kill(victim)

        def replaced() -> bool:
            running = node.docker.containers(filters={"label": f"stackd.service={SERVICE}"})
            return len(running) == TASKS and all(one["Id"] != victim for one in running)

        poll_until(replaced, "the killed task was not replaced")
        node.until(lambda service: service.running == TASKS)

    def settle_then_kill() -> float:
        node.until(lambda service: service.converged)
        return seconds(once)

    return statistics.median(settle_then_kill() for _ in range(KILLS))


def remove(node: DockerBenchNode) -> float:
    def action() -> None:
        node.client.call(REMOVE_STACK, NameRequest(name="bench"))
        poll_until(lambda: not node.containers(), "the stack's containers were not removed")

    return seconds(action)


def save_to_create(node: DockerBenchNode) -> float:
    """Return the median seconds from saving a stack file to dockerd's `create` event for its first container."""

    def once(number: int) -> float:
        created: list[float] = []
        events = node.docker.events(decode=True, filters={"event": "create", "type": "container"})

        def listen() -> None:
            next(iter(events))
            created.append(time.monotonic())

        listener = threading.Thread(target=listen, daemon=True)
        listener.start()
        file = node.source / f"saved{number}.yaml"
        start = time.monotonic()
        file.write_text(stack_text(node.image, name=f"saved{number}", replicas=1))
        listener.join(WAIT_SECONDS)
        events.close()
        return created[0] - start

    return statistics.median(once(number) for number in range(KILLS))


def cpu_seconds(pids: Sequence[int]) -> float:
    """Return the total CPU seconds that the processes have used."""
    ticks = 0
    for pid in pids:
        fields = Path(f"/proc/{pid}/stat").read_text().rsplit(")", 1)[1].split()
        ticks += int(fields[11]) + int(fields[12])
    return ticks / 100


def process_tree(pid: int) -> list[int]:
    """Return the PIDs of a process and its descendants."""
    children = Path(f"/proc/{pid}/task/{pid}/children").read_text().split()
    return [pid, *(one for child in children for one in process_tree(int(child)))]


def pss_megabytes(pids: Sequence[int]) -> float:
    total = 0
    for pid in pids:
        for line in Path(f"/proc/{pid}/smaps_rollup").read_text().splitlines():
            if line.startswith("Pss:"):
                total += int(line.split()[1])
    return total / 1024


def measure_idle(node: BenchNode) -> None:
    """Measure the daemon's CPU and memory use while its 20 tasks are idle."""
    node.until(lambda service: service.converged)
    pids = process_tree(node.process.pid)
    before = cpu_seconds(pids)
    time.sleep(IDLE_SECONDS)
    figure("idle_cpu_percent", 100 * (cpu_seconds(pids) - before) / IDLE_SECONDS, "%", tasks=TASKS)
    figure("idle_pss_mb", pss_megabytes(pids), "MiB", tasks=TASKS)


def measure_memory_per_task(node: BenchNode) -> None:
    """Measure the memory per task of all the daemon's descendant processes."""
    node.until(lambda service: service.converged)
    figure("idle_mb_per_task", pss_megabytes(process_tree(node.process.pid)[1:]) / TASKS, "MiB", tasks=TASKS)


def measure_commands(node: BenchNode) -> None:
    """Measure the median wall time of `stackd version` and `stackd service ls`."""
    host = f"unix://{node.data_dir}/stackd.sock"

    def median_wall_seconds(*arguments: str) -> float:
        def action() -> None:
            subprocess.run([Path(sys.executable).parent / "stackd", *arguments], check=True, capture_output=True, timeout=30)

        return statistics.median(seconds(action) for _ in range(STARTS))

    figure("version_s", median_wall_seconds("version"), "s")
    figure("service_ls_s", median_wall_seconds("service", "ls", "--host", host), "s")


def measure_baselines(*, briefly: bool) -> dict[str, float]:
    """Measure bare Docker Engine calls and Swarm on an isolated dockerd. With `briefly`, Swarm is only timed for creation and
    one update.
    """
    with private_dockerd(isolated=True) as engine:
        image = prepare_image(engine)
        floor = {**measure_floor(engine.url, image, parallel=(4,)), **measure_floor_roll(engine.url, image)}
        return {**floor, **measure_swarm(engine.url, image, briefly=briefly)}


def main(arguments: Sequence[str] = ()) -> int:
    """Measure the baselines, then stackd, and print one JSON line per figure."""
    parser = argparse.ArgumentParser(prog="single-node", description=__doc__)
    parser.add_argument(
        "--ours-only", action="store_true", help="skip the baselines, and print stackd's figures without ratios"
    )
    parser.add_argument("--images-only", action="store_true", help="measure stackd only without Docker Engine")
    parser.add_argument("--briefly", action="store_true", help="measure only creation and a serial update, on Docker Engine")
    options = parser.parse_args(arguments)
    peer = {} if options.ours_only else measure_baselines(briefly=options.images_only or options.briefly)

    def compare(name: str, base: str, ours: float) -> None:
        if peer:
            ratio(name, ours, peer[base], base_is=base)
        else:
            figure(name.partition("_over_")[0], ours, "s")

    if options.briefly:
        measure_briefly_on_docker(compare)
        return 0
    with tempfile.TemporaryDirectory(prefix="stackd-bench-") as directory:
        archive = Path(directory) / "image.tar"
        if not options.images_only:
            measure_on_docker(compare)
        save_image(archive)
        with node_without_engine(Path(directory), archive) as node:
            compare("images_create_20_over_floor", "floor_create_20_par4", create(node))
            measure_memory_per_task(node)
            roll_over = "swarm_roll_20_par1_stop_first"
            compare("images_roll_20_par1_stop_first_over_swarm", roll_over, roll(node, 1, "stop-first"))
    return 0


def measure_on_docker(compare: Callable[[str, str, float], None]) -> None:
    """Measure all figures of a node that uses the Docker executor."""
    with docker_node() as node:
        compare("create_20_over_floor", "floor_create_20_par4", create(node))
        measure_idle(node)
        measure_commands(node)
        roll_one_by_one(compare, node, "")
        compare("roll_20_par4_stop_first_over_swarm", "swarm_roll_20_par4_stop_first", roll(node, 4, "stop-first"))
        compare("roll_20_par1_start_first_over_swarm", "swarm_roll_20_par1_start_first", roll(node, 1, "start-first"))
        compare("kill_to_running_over_swarm", "swarm_kill_to_running", kill_to_running(node))
        compare("remove_20_over_swarm", "swarm_remove_20", remove(node))
        figure("save_to_create", save_to_create(node), "s")
    create_and_roll(compare, "networks_", "")


def measure_briefly_on_docker(compare: Callable[[str, str, float], None]) -> None:
    """Measure only service creation and a one-task-at-a-time update, on Docker's bridge network and on a stack network."""
    create_and_roll(compare, "", BRIDGE_NETWORK)
    create_and_roll(compare, "networks_", "")


def create_and_roll(compare: Callable[[str, str, float], None], prefix: str, networks: str) -> None:
    with docker_node() as node:
        compare(f"{prefix}create_20_over_floor", "floor_create_20_par4", create(node, networks=networks))
        node.until(lambda service: service.converged)
        roll_one_by_one(compare, node, prefix)


def roll_one_by_one(compare: Callable[[str, str, float], None], node: DockerBenchNode, prefix: str) -> None:
    took = roll(node, 1, "stop-first")
    compare(f"{prefix}roll_20_par1_stop_first_over_swarm", "swarm_roll_20_par1_stop_first", took)
    compare(f"{prefix}roll_20_par1_stop_first_over_floor", "floor_roll_20", took)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
