"""Selection of what a service's tasks run: its image, or its command on a node's own files.

A spec may name the executor. Otherwise `Service.default_executor` applies, which `admit.default_executor` sets once, so that
neither later commits nor new nodes change what a service means.
"""

from __future__ import annotations

from stackd.engine.state.host_policy import HOST
from stackd.engine.state.model import Service
from stackd.spec.stack import AUTO, CONTAINER, TaskSpec

PER_NODE = ""
"""The choice with which a node with Docker runs the image, and a node without Docker runs the command on its own files."""


def chosen_executor(service: Service, spec: TaskSpec) -> str:
    """Return `container`, `docker`, `process` or PER_NODE for the tasks of `service` that have the given spec."""
    if spec.executor not in ("", AUTO):
        return spec.executor
    if not has_command(spec):
        return CONTAINER
    if spec.executor == AUTO:
        return PER_NODE if HOST in service.allowed else CONTAINER
    return service.default_executor


def has_command(spec: TaskSpec) -> bool:
    """Return True if a task spec says what to run without the help of an image."""
    return bool(spec.container.entrypoint or spec.container.command)
