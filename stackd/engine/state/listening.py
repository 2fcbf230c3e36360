"""The terms in which managers and nodes speak of a task that must listen before it is ready (design/065)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from stackd.base.records import Record
from stackd.base.time import Duration
from stackd.engine.state.status import ListeningSocket

IMAGE_PORT = 0
"""Stands for the port that a route takes from the task's image, which only its node knows."""

PORTS_NAMED = 4


class AwaitedPorts(Record):
    """The TCP ports on which a task must listen before its node reports it as running.

    - `moved`: those of the `ports` on which its predecessor didn't serve.
    - `is_restart`: no release and no other task depends on the result, so the wait has a limit.
    - `is_alone`: its service has no running task, so a part of the ports is better than none.
    - `loading_ns`: the time for which it must then stay up.
    """

    ports: tuple[int, ...]
    moved: tuple[int, ...] = ()
    is_restart: bool = False
    is_alone: bool = False
    loading_ns: Duration = Duration(0)


def is_loopback(socket: ListeningSocket) -> bool:
    return socket.address.startswith("127.") or socket.address == "::1"


def reachable_ports(sockets: Iterable[ListeningSocket] | None) -> set[int]:
    """Return the ports on which a task accepts connections from outside its own network namespace."""
    return {one.port for one in sockets or () if not is_loopback(one)}


def misplaced_sockets(sockets: Iterable[ListeningSocket], ports: Sequence[int]) -> list[ListeningSocket]:
    """Return the sockets that have one of the needed `ports`, but on a loopback address."""
    return [one for one in sockets if one.port in ports and is_loopback(one)]


def describe_missing(sockets: Sequence[ListeningSocket], ports: Sequence[int]) -> str:
    """Say where a task listens instead of on `ports`."""
    if instead := misplaced_sockets(sockets, ports) or sockets:
        return f"it listens on {format_sockets(instead)}, but not on {format_ports(ports)}"
    return f"it does not listen on {format_ports(ports)}"


def format_ports(ports: Iterable[int]) -> str:
    return _enumerate([f"0.0.0.0:{port}" for port in ports])


def format_sockets(sockets: Iterable[ListeningSocket]) -> str:
    return _enumerate([_format(one) for one in sockets])


def _format(socket: ListeningSocket) -> str:
    if not socket.address:
        return f"port {socket.port}"
    return f"[{socket.address}]:{socket.port}" if ":" in socket.address else f"{socket.address}:{socket.port}"


def _enumerate(names: Sequence[str]) -> str:
    return ", ".join(names[:PORTS_NAMED]) + (f" and {len(names) - PORTS_NAMED} more" if len(names) > PORTS_NAMED else "")
