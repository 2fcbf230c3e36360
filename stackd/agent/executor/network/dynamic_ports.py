"""Assigns host ports to ports that a service publishes without a number. Each task on a node gets its own.

The service has a stable port number, which its first task on a node gets and passes on to its successor in the slot. Further
tasks get ports from the end of the dynamic range, which is the last part to be used for other services' stable ports.
"""

from __future__ import annotations

import socket
from collections.abc import Callable, Container, Iterable
from itertools import chain

import msgspec

from stackd.engine.state.networks.properties import DYNAMIC_FIRST, DYNAMIC_LAST
from stackd.spec.stack import Port, TaskSpec

Listener = tuple[str, int]

IsFree = Callable[[Listener], bool]

_KINDS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


def choose_ports(
    spec: TaskSpec, stable: Iterable[Port], own: Container[Listener], others: Container[Listener], is_free: IsFree
) -> tuple[TaskSpec, tuple[Port, ...]]:
    """Choose a host port for each port that `spec` publishes without a number. Return the updated spec and the ports that were
    assigned.

    `stable` are the numbers that the manager allocated to the service, which are tried first. `own` are the ports of earlier
    tasks in the same slot, and `others` those of other tasks. If the dynamic range is exhausted, the port stays unnumbered.
    """
    if all(port.published for port in spec.ports) or any(one.network == "host" for one in spec.networks):
        return spec, ()
    offered = {(port.protocol, port.target): port.published for port in stable}
    ports: list[Port] = []
    chosen: list[Port] = []
    for port in spec.ports:
        if not port.published:
            used = {(one.protocol, one.published) for one in ports}
            number = _pick_port(port.protocol, offered.get((port.protocol, port.target), 0), used, own, others, is_free)
            port = msgspec.structs.replace(port, published=number)
            chosen += (port,) if number else ()
        ports.append(port)
    return msgspec.structs.replace(spec, ports=tuple(ports)), tuple(chosen)


def _pick_port(
    protocol: str,
    stable: int,
    used: Container[Listener],
    own: Container[Listener],
    others: Container[Listener],
    is_free: IsFree,
) -> int:
    for number in chain((stable,), range(DYNAMIC_LAST, DYNAMIC_FIRST - 1, -1)):
        listener: Listener = (protocol, number)
        if number and listener not in used and listener not in others and (listener in own or is_free(listener)):
            return number
    return 0


def is_port_free(listener: Listener) -> bool:
    """Return True if a socket can be bound to this host port."""
    protocol, number = listener
    if protocol not in _KINDS:
        return True
    with socket.socket(socket.AF_INET, _KINDS[protocol]) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, protocol == "tcp")
        try:
            probe.bind(("", number))
        except OSError:
            return False
    return True
