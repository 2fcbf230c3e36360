"""Converts Docker API errors to task faults."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

from stackd.agent.executor.docker.engine.client import EngineRefused
from stackd.agent.executor.network.listeners import in_use
from stackd.base.errors import TaskFault


@contextlib.contextmanager
def faults(code: str) -> Iterator[None]:
    """Convert a Docker API error to a permanent TaskFault. Keep Docker's message, but name the owner of a conflicting port."""
    try:
        yield
    except EngineRefused as refused:
        if found := _HOSTS_PORT.search(refused.words):
            protocol = found["listens"] or found["binds"]
            raise TaskFault("agent.docker.port_in_use", in_use(protocol, int(found["port"]))) from refused
        taken = any(sign in refused.words for sign in _PORT_TAKEN)
        raise TaskFault("agent.docker.port_in_use" if taken else code, refused.words) from refused


_PORT_TAKEN = ("port is already allocated", "address already in use")

_HOSTS_PORT = re.compile(
    r"(?:listen (?P<listens>tcp|udp)[46]?|host port(?: for)?) (?:\[[^]]*\]|[\d.]*):(?P<port>\d+)"
    r"(?(listens): bind|\S*/(?P<binds>tcp|udp)): address already in use"
)
"""Matches Docker's error for a port that a host process holds. Older versions say "listen", and newer ones "bind"."""


def says_no_such_image(refused: EngineRefused) -> bool:
    """Return True if the error means that the image is missing, or exists only for another platform.

    Docker's wording varies, and it also returns 404 for missing networks and volumes.
    """
    return refused.status == 404 and "image" in refused.words.lower()
