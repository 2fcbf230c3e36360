"""Fixed IP addresses (`ipv4_address`): keeps them out of dynamic allocation, and finds tasks that compete for one."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.state.indexes.addresses import addresses_of
from stackd.engine.state.model import Task
from stackd.engine.state.view import View
from stackd.spec.stack import TaskSpec


def reserved_addresses(view: View, name: str) -> frozenset[str]:
    """Return the addresses of the network `name` that must not be allocated dynamically: its `aux_addresses`, and the fixed
    addresses of services, even while no task holds them. Only a network with an explicit subnet has any.
    """
    network = view.networks.get(name)
    if network is None or not network.spec.pools:
        return frozenset()
    rows = (view.specs.get(service.submitted.spec) for service in view.services.values())
    fixed = (
        text for row in rows if row is not None for one in row.spec.networks if one.network == name for text in one.addresses
    )
    return frozenset((*fixed, *(text for pool in network.spec.pools for _, text in pool.aux_addresses)))


def needs_address_of(spec: TaskSpec, old: Iterable[Task]) -> bool:
    """Return True if a task of `spec` can't be prepared until the `old` tasks have stopped, because one has its fixed
    address.
    """
    fixed = {text for one in spec.networks for text in one.addresses}
    return bool(fixed) and any(
        text.partition("/")[0] in fixed for task in old for one in task.attachments for text in addresses_of(one)
    )
