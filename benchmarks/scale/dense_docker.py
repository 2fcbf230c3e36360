"""A service of 200 tasks on one Docker Engine, against Docker Swarm on another.

roll_200_over_swarm   wall time of a stop-first rolling update with parallelism 10

The settings are those of the single-node benchmark. stackd's tasks are on their stack's network. Swarm's are on Docker's bridge
only, which costs less, because its networks need IPVS. `daemon_cpu_s` is stackd's part of `machine_cpu_s`, the CPU time that
the whole machine has used during stackd's update.
"""

from __future__ import annotations

import os
from pathlib import Path

from docker import APIClient

from benchmarks.peers.swarm import CALL_TIMEOUT_SECONDS, SwarmService, prepare_image
from benchmarks.suites.single_node import cpu_seconds, create, docker_node, roll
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


def machine_cpu_seconds() -> float:
    """Return the time that all cores together have been busy since boot."""
    user, nice, system, _idle, _iowait, irq, softirq = map(int, Path("/proc/stat").read_text().split()[1:8])
    return (user + nice + system + irq + softirq) / os.sysconf("SC_CLK_TCK")


def roll_on_stackd(tasks: int) -> tuple[float, float, float]:
    """Return the wall time of the update, and the CPU time of the daemon and of the machine."""
    with docker_node() as node:
        create(node, networks="", tasks=tasks)
        daemon, machine = cpu_seconds([node.process.pid]), machine_cpu_seconds()
        seconds = roll(node, PARALLELISM, "stop-first", tasks)
        return seconds, cpu_seconds([node.process.pid]) - daemon, machine_cpu_seconds() - machine


def measure(scale: float) -> None:
    tasks = max(1, round(TASKS * scale))
    swarm = roll_on_swarm(tasks)
    seconds, daemon, machine = roll_on_stackd(tasks)
    ratio(f"roll_{tasks}_over_swarm", seconds, swarm, daemon_cpu_s=daemon, machine_cpu_s=machine)
