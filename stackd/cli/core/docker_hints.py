"""Explanations for the commands of Docker and kubectl that have no equivalent command in stackd. No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.cli.core.docker_run_hint import stack_file_hint

_HINTS = {
    "volume create": (
        "volumes are created on the node where a task first needs them",
        "declare the volume under `volumes:` in a stack file",
    ),
    "route add": ("routes are defined in stack files", "add the host name to the service's `x-stackd.route`, and deploy it"),
    "autoscale": ("stackd has no autoscaler", "run `stackd service scale NAME=REPLICAS`"),
    "taint": ("nodes have no taints", "use labels and constraints, or run `stackd node update --availability pause NODE`"),
}


def find_docker_hint(command: Sequence[str], arguments: Sequence[str]) -> tuple[str, str] | None:
    """Return the reason why stackd lacks a command, such as ("volume", "create"), and what to do instead."""
    if tuple(command) == ("create",):
        return "services are defined in stack files", stack_file_hint(arguments)
    return _HINTS.get(" ".join(command))
