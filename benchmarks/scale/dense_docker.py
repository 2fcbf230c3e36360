"""A service of 200 tasks on one Docker Engine, against Docker Swarm on another.

roll_200_over_swarm   wall time of a stop-first rolling update with parallelism 10

The settings are those of the single-node benchmark. stackd's tasks are on their stack's network. Swarm's are on Docker's bridge
only, which costs less, because its networks need IPVS.
"""

from __future__ import annotations

from docker import APIClient

from benchmarks.peers.swarm import CALL_TIMEOUT_SECONDS, SwarmService, prepare_image
from benchmarks.suites.single_node import create, docker_node, roll
from benchmarks.support.figures import ratio
from tests.support.hosts.dockerd import private_dockerd

TASKS = 200
PARALLELISM = 10


def roll_on_swarm(tasks: int) -> float:
    with private_dockerd(isolated=True) as engine:
        client = APIClient(base_url=engine.url, timeout=CALL_TIMEOUT_SECONDS)
        client.init_swarm(advertise_addr="127.0.0.1", listen_addr="127.0.0.1")
        service = SwarmService(client, prepare_image(engine), tasks)
        service.create()
        seconds = service.roll(parallelism=PARALLELISM, order="stop-first")
        service.remove()
        client.leave_swarm(force=True)
        return seconds


def roll_on_stackd(tasks: int) -> float:
    with docker_node() as node:
        create(node, networks="", tasks=tasks)
        return roll(node, PARALLELISM, "stop-first", tasks)


def measure(scale: float) -> None:
    tasks = max(1, round(TASKS * scale))
    swarm = roll_on_swarm(tasks)
    ratio(f"roll_{tasks}_over_swarm", roll_on_stackd(tasks), swarm)
