"""What people should know of a stack although it is healthy. Services that share a network can't reach each other if their
tasks are on different nodes between which there is no way for its packets. And a stack may use a secret of another source's.
Reads only.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from stackd.api.views import WarningView
from stackd.base.ids import NodeId
from stackd.engine.admit.policy import foreign_secrets
from stackd.engine.state.model import OVERLAY, Service
from stackd.engine.state.nodekeys import key_of
from stackd.engine.state.policy import HOST
from stackd.engine.state.routes import has_entry, labelled
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.networks.endpoints import host_of
from stackd.manager.volumes.backup_policy import backup_warnings

SERVICES_TOLD = 4
NODES_TOLD = 3

_HINT = "keep them together with a constraint (node.hostname == NAME), or publish a port"


def warnings_of(view: View, stack: str) -> tuple[WarningView, ...]:
    """One warning for all services that are apart, one for each secret that isn't the stack's own, and what keeps services from
    being backed up."""
    return (*_apart(view, stack), *_secrets_of_others(view, stack), *backup_warnings(view, stack), *_labels(view, stack))


def _labels(view: View, stack: str) -> Iterator[WarningView]:
    """Labels for other proxies that mean more than is read of them: their names lead nowhere."""
    for service in view.services_of_stack(stack) if has_entry(view) else ():
        if unread := labelled(view, service).unread if not service.removing and not service.settings.routes else ():
            message = f"{service.name}: not served by entry nodes, as these labels mean more than they do: {', '.join(unread)}"
            yield WarningView(message=message, hint="write the name as x-stackd: {route: HOST:PORT} if that is all you need")


def _secrets_of_others(view: View, stack: str) -> tuple[WarningView, ...]:
    """The uses that a cluster refuses whose stacks may not use everything of hosts."""
    if view.cluster is None or HOST not in view.cluster.allowed:
        return ()
    hint = "make it with `stackd secret create`: new clusters keep the secrets of sources apart"
    specs = ((service.name, view.specs.get(service.spec)) for service in view.services_of_stack(stack) if not service.removing)
    uses = [(name, wish.what) for name, row in specs if row is not None for wish in foreign_secrets(view, stack, row.spec)]
    return tuple(WarningView(message=f"{name} {what}", hint=hint) for name, what in sorted(uses))


def _apart(view: View, stack: str) -> tuple[WarningView, ...]:
    for network, services in _by_network(view, stack).items():
        places = {service.name: frozenset(view.ledger.members_of(service.id)) for service in services}
        places = {name: nodes for name, nodes in places.items() if nodes}
        if len(set(places.values())) > 1 and not _is_spanned(view, network, frozenset().union(*places.values())):
            told = _first(SERVICES_TOLD, (f"{name} on {_nodes(view, nodes)}" for name, nodes in sorted(places.items())), "; ")
            message = f"services of {stack} are on different nodes and can't reach each other there: {told}"
            return (WarningView(message=message, hint=_HINT),)
    return ()


def _is_spanned(view: View, name: str, nodes: Iterable[str]) -> bool:
    """Whether a network leads from each of these nodes to the others."""
    network = view.networks.get(name)
    statuses = [view.node_statuses.get(NodeId(node)) for node in nodes]
    if network is None or (network.spec.is_encrypted and not all(map(key_of, statuses))):
        return False
    return all(map(host_of, statuses))


def _by_network(view: View, stack: str) -> dict[str, list[Service]]:
    """The services in each network that is to span nodes."""
    found: dict[str, list[Service]] = defaultdict(list)
    for service in view.services_of_stack(stack):
        row = view.specs.get(service.spec)
        if row is None or service.removing:
            continue
        for attachment in row.spec.networks:
            network = view.networks.get(attachment.network)
            if network is not None and network.spec.driver == OVERLAY:
                found[network.name].append(service)
    return found


def _nodes(view: View, nodes: Iterable[str]) -> str:
    return _first(NODES_TOLD, sorted(node_name(view, NodeId(node)) for node in nodes), ", ")


def _first(number: int, words: Iterable[str], between: str) -> str:
    known = list(words)
    more = f" and {len(known) - number} more" if len(known) > number else ""
    return f"{between.join(known[:number])}{more}"
