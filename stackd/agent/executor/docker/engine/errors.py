"""Converts Docker API errors to task faults."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

from stackd.agent.executor.docker.engine.client import DockerApiError
from stackd.agent.executor.docker.engine.pull_errors import DISK_FULL
from stackd.agent.executor.network.listeners import port_in_use_message
from stackd.base.errors import Retry, TaskFault


@contextlib.contextmanager
def translate_errors(code: str) -> Iterator[None]:
    """Convert a Docker API error to a TaskFault, which is permanent unless the image has no room. Keep Docker's message, but
    name the owner of a conflicting port.
    """
    try:
        yield
    except DockerApiError as error:
        if found := _HOSTS_PORT.search(error.message):
            protocol = found["listens"] or found["binds"]
            raise TaskFault("agent.docker.port_in_use", port_in_use_message(protocol, int(found["port"]))) from error
        if code in ("agent.docker.image", "agent.docker.create") and DISK_FULL.search(error.message):
            raise TaskFault("image.no_room", error.message, retry=Retry.LATER) from error
        taken = any(sign in error.message for sign in _PORT_TAKEN)
        raise TaskFault("agent.docker.port_in_use" if taken else code, error.message) from error


_PORT_TAKEN = ("port is already allocated", "address already in use")

_HOSTS_PORT = re.compile(
    r"(?:listen (?P<listens>tcp|udp)[46]?|host port(?: for)?) (?:\[[^]]*\]|[\d.]*):(?P<port>\d+)"
    r"(?(listens): bind|\S*/(?P<binds>tcp|udp)): address already in use"
)
"""Matches Docker's error for a port that a host process holds. Older versions say "listen", and newer ones "bind"."""


def is_missing_image(error: DockerApiError) -> bool:
    """Return True if the error means that the image is missing, or exists only for another platform.

    Docker's wording varies, and it also returns 404 for missing networks and volumes.
    """
    return error.status == 404 and "image" in error.message.lower()
