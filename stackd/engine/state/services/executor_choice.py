"""Selection of how a service's tasks run: in its image, or directly on the host without an image.

A spec may name the executor. Otherwise `Service.default_executor` applies, which is the image for every new service
(`admit.default_executor`).
"""

from __future__ import annotations

from stackd.engine.state.host_policy import HOST
from stackd.engine.state.model import Service
from stackd.spec.stack import AUTO, CONTAINER, TaskSpec

PER_NODE = ""
"""The choice that each node decides: one with Docker runs the image, and one without runs the command directly on the host."""


def chosen_executor(service: Service, spec: TaskSpec) -> str:
    """Return how the tasks of `service` with the given spec are run (their executor): `container`, `docker`, `process`, or
    PER_NODE if each node decides.
    """
    if spec.executor not in ("", AUTO):
        return spec.executor
    if not has_command(spec):
        return CONTAINER
    if spec.executor == AUTO:
        return PER_NODE if HOST in service.allowed else CONTAINER
    return service.default_executor


def has_command(spec: TaskSpec) -> bool:
    """Return True if a task spec has its own command to run, and so doesn't depend on an image's default command."""
    return bool(spec.container.entrypoint or spec.container.command)
