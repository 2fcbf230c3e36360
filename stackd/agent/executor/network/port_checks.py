"""Finds out before a task is prepared whether the host would refuse one of its published ports (design/releases).

A false alarm would fail a good release. So only a program that listens there now, and belongs to no task, makes a port busy.
"""

from __future__ import annotations

import errno
import socket
from collections.abc import Iterable

from stackd.agent.executor.base import LocalTasks
from stackd.agent.executor.network.listeners import has_foreign_listener
from stackd.spec.stack import Port

_KINDS = {"tcp": socket.SOCK_STREAM, "udp": socket.SOCK_DGRAM}


def find_unusable_port(ports: Iterable[Port], others: LocalTasks) -> tuple[Port, int] | None:
    """Return the first port that is busy, or whose address the host lacks, with the errno. This blocks."""
    for port in ports:
        if not port.published or port.protocol not in _KINDS:
            continue
        number = _bind_error(port)
        if number == errno.EADDRNOTAVAIL:
            return port, number
        if number != errno.EADDRINUSE or (port.protocol, port.published) in others.ports:
            continue
        if has_foreign_listener(port.protocol, port.published, others.pids):
            return port, number
    return None


def _bind_error(port: Port) -> int:
    """Return the errno with which the port can't be bound, or 0."""
    family = socket.AF_INET6 if ":" in port.host_ip else socket.AF_INET
    try:
        with socket.socket(family, _KINDS[port.protocol]) as probe:
            probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, port.protocol == "tcp")
            probe.bind((port.host_ip, port.published))
    except OSError as error:
        return error.errno or 0
    return 0
