"""Index of the IP addresses in use, updated with every task and endpoint record.

The index is derived and never stored. An address is free if no record references it, so there is no free list and addresses
cannot leak. A task holds its addresses until it has ended, or until it is stopped before being assigned to a node.
"""

from __future__ import annotations

from collections.abc import Iterator

from stackd.base.ids import NetworkId
from stackd.engine.state.model import Task
from stackd.engine.state.status import NetworkStatus, TaskStatus
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import Attachment

Attachments = tuple[Attachment, ...]


def attachments_held(task: Task | None, status: TaskStatus | None) -> Attachments:
    """Return the network attachments whose addresses the task still holds."""
    if task is None or not task.attachments:
        return ()
    state = status.state if status is not None else TaskState.NEW
    over = is_terminal(state) or (state < TaskState.ASSIGNED and task.desired > TaskState.COMPLETE)
    return () if over else task.attachments


def proxy_attachments(status: NetworkStatus) -> Attachments:
    """Return the IP addresses that the HTTP ingress proxies have on a network, one attachment per node that runs a proxy."""
    return tuple(endpoint.attachment for endpoint in status.doorways)


def addresses_of(attachment: Attachment) -> Iterator[str]:
    """Yield the IPv4 and IPv6 addresses of an attachment."""
    if attachment.v4:
        yield attachment.v4
    if attachment.v6:
        yield attachment.v6


class AddressIndex:
    """Reference counts of the IP addresses in use, by network."""

    def __init__(self) -> None:
        self._uses: dict[str, int] = {}

    def fork(self) -> AddressIndex:
        other = AddressIndex()
        other._uses = self._uses.copy()
        return other

    def uses(self, network: NetworkId, text: str) -> int:
        """Return the number of tasks, services, containers and proxies that have the IP address `text` on a network. Only a
        member's task and its successor share one.
        """
        return self._uses.get(f"{network} {text}") or 0

    def is_free(self, network: NetworkId, text: str) -> bool:
        return not self.uses(network, text)

    def count_in_use(self, network: NetworkId) -> int:
        """Return the number of addresses in use on a network."""
        return self._uses.get(network) or 0

    def add(self, attachments: Attachments, by: int) -> None:
        for one in attachments:
            for text in addresses_of(one):
                self._add(f"{one.network} {text}", by)
                self._add(one.network, by)

    def _add(self, key: str, by: int) -> None:
        count = (self._uses.get(key) or 0) + by
        if count:
            self._uses[key] = count
        else:
            self._uses.pop(key, None)
