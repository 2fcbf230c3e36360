"""The Docker executor, which runs tasks as containers (Docker API 1.41 and later).

Importing this package loads docker-py, which costs about 12 MB and 0.3 s.

    executor, controller    the `Executor` for one Docker Engine, and the `Controller` for one task
    creation, confinement   a new container, and the limits that it gets without asking
    engine/                 the Docker API: client, thread pools, events, logs, exec, JSON mapping
    network/                overlay networks, bridges, shared ports and DNS for containers
    adoption/               taking over containers from Compose and services from Swarm
    start_gate, prestart    holding a started container until its networks are ready, or until its turn
    attached_containers     standalone containers on cluster networks
    container_log, storage, images, volumes, secret_files, registry_logins, orphans, revival, dropped_limits
"""

from stackd.agent.executor.docker.engine.client import engine_version, network_obstacle, unsupported_limits
from stackd.agent.executor.docker.executor import DockerExecutor

__all__ = ["DockerExecutor", "engine_version", "network_obstacle", "unsupported_limits"]
