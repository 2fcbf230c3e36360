"""The terms in which managers and nodes speak of a task that must listen before it is ready (design/releases)."""

from __future__ import annotations

from collections.abc import Iterable, Sequence, Set

from msgspec.structs import replace

from stackd.base.records import Record
from stackd.base.time import MINUTE, SECOND, Duration
from stackd.engine.state.status import ListeningSocket

IMAGE_PORT = 0
"""Stands for the port that a route takes from the task's image, which only its node knows."""

PORTS_NAMED = 4

FIRST_EPHEMERAL_PORT = 32_768
"""Start of Linux's ephemeral port range. Clients can't know these ports, so stackd waits only for one that is exposed."""

SECONDARY_WAIT = Duration(10 * SECOND)
"""Time for which a task that is reachable otherwise waits for the ports that are only expected of it."""

SILENCE_WAIT = Duration(MINUTE)
"""Time for which an inner tier may listen nowhere before it counts as ready all the same."""


class AwaitedPorts(Record):
    """The TCP ports on which a task must listen before its node reports it as running.

    - `moved`: those of the `ports` on which its predecessor didn't serve.
    - `is_restart`: no release and no other task depends on the result, so the wait has a limit.
    - `is_alone`: its service has no running task, so a part of the ports is better than none.
    - `loading_ns`: the time for which it must then stay up.
    - `secondary`: those of the `ports` that it may lack, if it listens on another awaited port.
    - `guessed`: further ports, all of which it may lack.
    - `is_inner`: they are those of an inner tier. Then any one of the `ports` is enough, and no other is.
    """

    ports: tuple[int, ...]
    moved: tuple[int, ...] = ()
    is_restart: bool = False
    is_alone: bool = False
    loading_ns: Duration = Duration(0)
    secondary: tuple[int, ...] = ()
    guessed: tuple[int, ...] = ()
    is_inner: bool = False

    def for_image(self, image_port: int) -> AwaitedPorts:
        """Return the same ports with the number of the image's port in place of IMAGE_PORT, or without it if there is none."""

        def resolve(ports: Iterable[int]) -> tuple[int, ...]:
            return tuple(sorted({port or image_port for port in ports} - {IMAGE_PORT}))

        required = resolve(set(self.ports).difference(self.secondary))
        secondary = tuple(port for port in self.secondary if port not in required)
        return replace(self, ports=resolve(self.ports), moved=resolve(self.moved), secondary=secondary)

    def find_missing(self, sockets: Sequence[ListeningSocket], *, is_healthy: bool) -> set[int]:
        """Return the ports that a task with `sockets` still waits for.

        A task that has passed a health check may be a standby that keeps its ports closed. So it waits only for a port that has
        moved, or that it has opened on a loopback address.
        """
        missing = {*self.ports, *self.guessed} - reachable_ports(sockets)
        if is_healthy and self.is_inner:
            missing &= set(self.ports)
        if is_healthy:
            missing &= {*self.moved, *(socket.port for socket in sockets)}
        return missing

    def is_unreachable(self, sockets: Sequence[ListeningSocket], missing: Set[int]) -> bool:
        """Return True if the `missing` ports are evidence that a task with `sockets` doesn't work, and not merely a sign."""
        if self.is_inner:
            return bool(self.ports) and missing >= set(self.ports)
        on_loopback = missing & {socket.port for socket in sockets}
        if on_loopback and on_loopback >= set(self.ports or self.guessed):
            return True
        owed = missing & set(self.ports)
        if reachable_ports(sockets) & {*self.ports, *self.guessed}:
            owed -= set(self.secondary)
        return bool(owed)

    def is_silent(self, sockets: Sequence[ListeningSocket]) -> bool:
        """Return True if an inner tier with `sockets` has opened no port that a client could know."""
        return self.is_inner and not fixed_ports(sockets, known={*self.ports, *self.guessed})

    @property
    def longest_guess(self) -> Duration:
        """Return the longest time for which ports that a task can do without may delay it."""
        if self.is_inner and not self.ports:
            return Duration(SILENCE_WAIT + SECONDARY_WAIT)
        return SECONDARY_WAIT if self.secondary or self.guessed else Duration(0)


def is_loopback(socket: ListeningSocket) -> bool:
    return socket.address.startswith("127.") or socket.address == "::1"


def reachable_ports(sockets: Iterable[ListeningSocket] | None) -> set[int]:
    """Return the ports on which a task accepts connections from outside its own network namespace."""
    return {one.port for one in sockets or () if not is_loopback(one)}


def fixed_ports(sockets: Iterable[ListeningSocket] | None, *, known: Set[int]) -> set[int]:
    """Return the reachable ports that the kernel hasn't chosen: those below its range, and the `known` ones."""
    return {port for port in reachable_ports(sockets) if port < FIRST_EPHEMERAL_PORT or port in known}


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
