"""An engine's refusals as faults of a task, in the engine's own words."""

from __future__ import annotations

import contextlib
import re
from collections.abc import Iterator

from stackd.agent.executor.docker.engine.client import EngineRefused
from stackd.agent.executor.network.listeners import in_use
from stackd.base.errors import TaskFault


@contextlib.contextmanager
def faults(code: str) -> Iterator[None]:
    """Make a final fault of the engine's refusal: in its own words, unless we can say who has a port."""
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
"""A program of the host has the port. The engine doesn't say which. Older engines "listen", newer ones "bind"."""


def says_no_such_image(refused: EngineRefused) -> bool:
    """Whether the engine lacks the image, or has it for another platform only. It says so in many ways, all of them 404, as for
    networks and volumes that are missing."""
    return refused.status == 404 and "image" in refused.words.lower()
