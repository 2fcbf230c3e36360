"""Says from a spec alone whose choice a task's host name is. Pure."""

from __future__ import annotations

from stackd.spec.stack.task import TaskSpec


def has_generated_hostname(spec: TaskSpec) -> bool:
    """Return True if a task has no written host name, and doesn't share that of its host or of another service."""
    if spec.container.hostname or spec.network_of or "uts" in spec.container.host_namespaces:
        return False
    return all(attachment.network != "host" for attachment in spec.networks)
