"""Reserves a task's published host ports by binding them in its supervising process, from just before the task starts until it
exits.

nftables rules forward the ports, but only a bound socket stops other programs from taking them. The sockets don't listen, so
connections are refused while the rules point to no task.
"""

from __future__ import annotations

import socket

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.plan import PortPlan


class PortReservations:
    """Host ports reserved for one task by binding them. They are released when the process that supervises the task exits."""

    def __init__(self, plans: tuple[PortPlan, ...]) -> None:
        self._plans = plans
        self._sockets: list[socket.socket] = []
        self._reserved = False

    def reserve(self) -> str:
        """Bind all ports or none, and return `ok` or `unusable NUMBER/PROTOCOL ERRNO`. Idempotent."""
        if self._reserved:
            return "ok"
        for port in self._plans:
            try:
                self._bind(port)
            except OSError as error:
                self._release()
                return f"unusable {port.number}/{port.protocol} {error.errno}"
        self._reserved = True
        return "ok"

    def _bind(self, port: PortPlan) -> None:
        kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
        holder = socket.socket(socket.AF_INET, kind)
        self._sockets.append(holder)
        if port.shared:
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        if kind == socket.SOCK_STREAM:
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)  # old connections may be in TIME_WAIT
        holder.bind((port.host_ip, port.number))
        if kind == socket.SOCK_STREAM:
            # A socket keeps its port after listen and shutdown. Clearing SO_REUSEADDR also blocks sockets that set the option.
            holder.listen(0)
            holder.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 0)
            holder.shutdown(socket.SHUT_RDWR)

    def _release(self) -> None:
        for holder in self._sockets:
            holder.close()
        self._sockets.clear()
