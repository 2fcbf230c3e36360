"""Host port reservations, which a monitor holds from just before the task starts until it exits.

nftables rules forward the ports, but only a bound socket stops other programs from taking them. The sockets don't listen, so
connections are refused while the rules point to no task.
"""

from __future__ import annotations

import socket

TYPE_CHECKING = False
if TYPE_CHECKING:
    from stackd.agent.executor.monitor.plan import PortPlan


class Ports:
    """Host ports reserved for one task. They are released when the monitor exits."""

    def __init__(self, plans: tuple[PortPlan, ...]) -> None:
        self._plans = plans
        self._held: list[socket.socket] = []
        self._taken = False

    def take(self) -> str:
        """Bind all ports or none, and return `ok` or `unusable NUMBER/PROTOCOL ERRNO`. Idempotent."""
        if self._taken:
            return "ok"
        for port in self._plans:
            try:
                self._hold(port)
            except OSError as error:
                self._give_back()
                return f"unusable {port.number}/{port.protocol} {error.errno}"
        self._taken = True
        return "ok"

    def _hold(self, port: PortPlan) -> None:
        kind = socket.SOCK_STREAM if port.protocol == "tcp" else socket.SOCK_DGRAM
        holder = socket.socket(socket.AF_INET, kind)
        self._held.append(holder)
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

    def _give_back(self) -> None:
        for holder in self._held:
            holder.close()
        self._held.clear()
