"""A local task as the overlay networks see it. No I/O."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

from stackd.base.ids import TaskId
from stackd.net.overlay.isolation import IsolationFilter
from stackd.net.overlay.local_status import LocalTaskStatus
from stackd.net.overlay.plan import Veth


@dataclass(frozen=True, slots=True)
class OverlayMember:
    """The network settings of a task on this node, as needed to connect it to overlay networks.

    - `name`: the name of its veths on the networks' bridges.
    - `veths`: its interfaces. A task that was started while the overlay was unavailable has none.
    - `address`: its address on the node-local bridge.
    - `is_alive`: returns True while its network namespace exists.
    - `isolation`: its firewall settings against other tasks on the node-local bridge, or None if it needs none.
    - `hostname`: its host name, or "" if managers know it.
    - `uses_vips`: it connects to the virtual IPs of services.
    """

    id: TaskId
    name: str
    veths: tuple[Veth, ...]
    address: str
    is_alive: Callable[[], bool]
    serves: bool = False
    isolation: IsolationFilter | None = None
    hostname: str = ""
    uses_vips: bool = True

    @property
    def status(self) -> LocalTaskStatus:
        return LocalTaskStatus(self.serves, frozenset(veth.network for veth in self.veths), self.address, self.hostname)
