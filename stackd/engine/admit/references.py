"""Reference lookups and garbage collection for networks, configs and secrets.

An object that was removed from its stack is kept while a service needs it, even for a rollback, or while an unfinished task
references it. Content is collected separately: a task spec references it by digest, and it lives as long as that spec.
"""

from __future__ import annotations

from collections.abc import Iterator

import msgspec

from stackd.base.ids import SpecDigest
from stackd.engine.slots.rollout_state import active_rollout
from stackd.engine.slots.slots import is_live
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Config, Network, Secret, Service
from stackd.engine.state.networks.conflicts import awaited_networks
from stackd.engine.state.task_state import is_terminal
from stackd.engine.state.view import View
from stackd.spec.stack import ExternalKind, TaskSpec

NamedObject = Network | Config | Secret


def names_in(spec: TaskSpec, kind: ExternalKind) -> set[str]:
    """Return the names of the networks, configs or secrets that a spec uses."""
    match kind:
        case ExternalKind.NETWORK:
            return {one.network for one in spec.networks}
        case ExternalKind.CONFIG:
            credentials = spec.container.credentials
            account = {credentials.config} if credentials is not None and credentials.config else set()
            return {one.source for one in spec.container.configs} | account
        case ExternalKind.SECRET:
            return {one.source for one in spec.container.secrets}


def services_using(view: View, kind: ExternalKind, name: str) -> list[str]:
    """Return the sorted names of the services whose current spec uses a network, config or secret."""
    return sorted(
        service.name
        for service in view.services.values()
        if not service.is_shutting_down
        and (row := view.specs.get(service.spec)) is not None
        and name in names_in(row.spec, kind)
    )


def services_needing(view: View, kind: ExternalKind, name: str) -> list[Service]:
    """Return the services that use an object now, or will in their queued update. A route uses its secrets too."""
    services = (service for service in view.services.values() if not service.is_shutting_down)
    return [
        service for service in services if name in _names_of(view, service, kind) | _names_of(view, service.submitted, kind)
    ]


def _names_of(view: View, service: Service, kind: ExternalKind) -> set[str]:
    row = view.specs.get(service.spec)
    names = names_in(row.spec, kind) if row is not None else set()
    if kind is ExternalKind.SECRET:
        names |= _route_secrets(service)
    return names


def _route_secrets(service: Service) -> set[str]:
    return {name for route in service.settings.routes for name in (route.tls, route.users)}


def is_available(view: View, kind: ExternalKind, row: NamedObject) -> bool:
    """Return True if an object has a definition, or has outlived it because services still use it."""
    return not row.removing or bool(services_needing(view, kind, row.name))


def tasks_using(view: View, kind: ExternalKind, name: str) -> int:
    """Return the number of unfinished tasks whose spec uses a network, config or secret."""
    specs = {row.digest for row in view.specs.values() if name in names_in(row.spec, kind)}
    return sum(task.spec in specs and not is_terminal(view.status_of(task.id).state) for task in view.tasks.values())


def services_attached(view: View, network: str) -> list[str]:
    """Return the sorted names of the services with a live task on a network, including old tasks during an update."""
    specs = {row.digest for row in view.specs.values() if network in names_in(row.spec, ExternalKind.NETWORK)}
    present = [task for task in view.tasks.values() if is_live(task) and not is_terminal(view.status_of(task.id).state)]
    joined = {task.service_id for task in present if task.spec in specs}
    return sorted(service.name for service in map(view.services.get, joined) if service is not None)


def collect_unused_objects(draft: Draft) -> None:
    """Garbage-collect the networks, configs and secrets that are marked for removal and no longer used."""
    leaving = list(_marked_for_removal(draft))
    if not leaving:
        return
    needed = _names_in_use(draft)
    for kind, row in leaving:
        if row.name not in needed[kind]:
            delete_object(draft, row)


def delete_replaced_networks(draft: Draft) -> None:
    """Delete the removed networks that are kept only for a `service rollback`, if another network waits for their subnet."""
    for waiting, old in awaited_networks(draft):
        if old.name in draft.networks and not _is_needed_before(draft, old, waiting):
            delete_object(draft, old)
            _drop_virtual_addresses(draft, old)


def _is_needed_before(view: View, old: Network, waiting: Network) -> bool:
    """Return True if anything uses the old network, or an update that doesn't wait for the other may still return to it."""

    def joins(digest: SpecDigest, network: Network) -> bool:
        row = view.specs.get(digest)
        return row is not None and network.name in names_in(row.spec, ExternalKind.NETWORK)

    for service in view.services.values():
        if service.is_shutting_down:
            continue
        if joins(service.spec, old) or joins(service.submitted.spec, old):
            return True
        may_return = active_rollout(view, service) is not None and not joins(service.spec, waiting)
        if may_return and service.previous is not None and joins(service.previous.spec, old):
            return True
    return bool(tasks_using(view, ExternalKind.NETWORK, old.name) or attached_container_names(view, old))


def _drop_virtual_addresses(draft: Draft, network: Network) -> None:
    """Free a deleted network's virtual IPs. A service keeps its own until all its new networks have a subnet."""
    for endpoint in list(draft.unallocated_endpoints()):
        kept = tuple(one for one in endpoint.virtual if one.network != network.id)
        draft.put(msgspec.structs.replace(endpoint, virtual=kept))


def _marked_for_removal(view: View) -> Iterator[tuple[ExternalKind, NamedObject]]:
    for network in view.networks.values():
        if network.removing:
            yield ExternalKind.NETWORK, network
    for config in view.configs.values():
        if config.removing:
            yield ExternalKind.CONFIG, config
    for secret in view.secrets.values():
        if secret.removing:
            yield ExternalKind.SECRET, secret


def _names_in_use(view: View) -> dict[ExternalKind, set[str]]:
    """Return, by kind, the object names used by unfinished tasks and by the current, previous and pending service specs."""
    digests = {task.spec for task in view.tasks.values() if not is_terminal(view.status_of(task.id).state)}
    route_secrets: set[str] = set()
    for service in view.services.values():
        if not service.is_shutting_down:
            route_secrets |= _route_secrets(service) | _route_secrets(service.submitted)
            digests.update((service.spec, service.submitted.spec))
            if service.previous is not None:
                digests.add(service.previous.spec)
    specs = [row.spec for digest in digests if (row := view.specs.get(digest)) is not None]
    needed = {kind: set().union(*(names_in(spec, kind) for spec in specs)) for kind in ExternalKind}
    needed[ExternalKind.SECRET] |= route_secrets
    needed[ExternalKind.NETWORK] |= {
        network.name for network in view.networks.values() if attached_container_names(view, network)
    }
    return needed


def attached_container_names(view: View, network: Network) -> list[str]:
    """Return the sorted names of the standalone containers attached to a network."""
    return sorted(one.name for one in view.guests.values() if any(held.network == network.id for held in one.attachments))


def delete_object(draft: Draft, row: NamedObject) -> None:
    """Delete a network, config or secret. A network's subnet is released later, when its last address is freed."""
    draft.delete(type(row), row.name)
    if isinstance(row, Network) and (status := draft.network_statuses.get(row.id)) is not None:
        draft.put(msgspec.structs.replace(status, removed=True))
    word = type(row).__name__.lower()
    draft.event(
        f"{word}.removed",
        row.name,
        "removed because it is no longer used" if row.removing else "removed manually",
        stack=row.stack,
    )


def find_object(view: View, kind: ExternalKind, name: str) -> NamedObject | None:
    """Return the network, config or secret with the given name, or None."""
    match kind:
        case ExternalKind.NETWORK:
            return view.networks.get(name)
        case ExternalKind.CONFIG:
            return view.configs.get(name)
        case ExternalKind.SECRET:
            return view.secrets.get(name)
