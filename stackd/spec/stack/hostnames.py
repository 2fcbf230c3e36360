"""Says from a spec alone whose choice a task's host name is. Pure."""

from __future__ import annotations

import re

from stackd.spec.stack.container import MountType
from stackd.spec.stack.task import TaskSpec

_LEADS_TO_DOCKER = re.compile(r"/(docker|podman)[^/]*\.sock$|^(/var)?/run/?$")


def has_generated_hostname(spec: TaskSpec) -> bool:
    """Return True if a task has no written host name, and doesn't share that of its host or of another service."""
    if spec.container.hostname or spec.network_of or "uts" in spec.container.host_namespaces:
        return False
    return all(attachment.network != "host" for attachment in spec.networks)


def may_call_docker(spec: TaskSpec) -> bool:
    """Return True if a task can reach Docker's API, where programs look themselves up by their host name."""
    if any(variable.startswith("DOCKER_HOST=") for variable in spec.container.env):
        return True
    return any(mount.type is MountType.BIND and _LEADS_TO_DOCKER.search(mount.source) for mount in spec.container.mounts)
