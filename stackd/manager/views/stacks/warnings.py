"""Warnings about stacks that are otherwise healthy. Read-only.

Examples are services that share a network but run on nodes with no overlay path between them, and a stack that uses a secret of
a stack from another git repository.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterable, Iterator

from stackd.api.views import KNOW, ProblemView, StackView, WarningView
from stackd.base.ids import NodeId
from stackd.engine.admit.policy.host_policy import foreign_secrets
from stackd.engine.state.host_policy import HOST
from stackd.engine.state.model import OVERLAY, Service
from stackd.engine.state.networks.network_keys import active_key
from stackd.engine.state.nodes.addresses import host_of
from stackd.engine.state.view import View
from stackd.manager.views.placements import describe_placement
from stackd.manager.views.routes.ingress import route_warnings
from stackd.manager.views.stacks.host_access_warnings import host_access_warnings
from stackd.manager.views.stacks.ignored_keys import ignored_key_warnings
from stackd.manager.views.stacks.sharing import sharing_warnings
from stackd.manager.volumes.backup_policy import backup_warnings

_HINT = "place them on one node with a constraint (node.hostname == NAME), or publish a port"


def warnings_of(view: View, stack: str, *, alone: bool = False) -> tuple[WarningView, ...]:
    """Return all warnings for a stack: services that cannot reach each other, secrets, volumes and host names shared with other
    git repositories, privileged settings, obstacles to backups, and unsupported reverse proxy labels.

    With `alone`, leave out the warnings about volumes and routes, which depend on all other stacks.
    """
    return (
        *ignored_key_warnings(view, stack),
        *_unreachable_services(view, stack),
        *_secrets_of_others(view, stack),
        *(() if alone else sharing_warnings(view, stack)),
        *host_access_warnings(view, stack),
        *backup_warnings(view, stack),
        *(() if alone else route_warnings(view, stack)),
    )


def _secrets_of_others(view: View, stack: str) -> tuple[WarningView, ...]:
    """Return a warning for each use of a secret that belongs to a stack from another git repository. Only clusters that grant
    the `host` permission (full access to nodes) are checked, because other clusters refuse such a deployment.
    """
    if view.cluster is None or HOST not in view.cluster.allowed:
        return ()
    hint = "create the secret with `stackd secret create NAME FILE`; new clusters don't let sources share secrets"
    specs = ((service.name, view.specs.get(service.spec)) for service in view.services_of_stack(stack) if not service.removing)
    uses = [(name, access.what) for name, row in specs if row is not None for access in foreign_secrets(view, stack, row.spec)]
    return tuple(WarningView(message=f"{name} {what}", hint=hint) for name, what in sorted(uses))


def _unreachable_services(view: View, stack: str) -> tuple[WarningView, ...]:
    for network, services in _by_network(view, stack).items():
        nodes_by_service = {service.name: frozenset(view.ledger.live_tasks_by_node(service.id)) for service in services}
        nodes_by_service = {name: nodes for name, nodes in nodes_by_service.items() if nodes}
        if len(set(nodes_by_service.values())) > 1 and not _is_spanned(
            view, network, frozenset().union(*nodes_by_service.values())
        ):
            listing = describe_placement(view, nodes_by_service)
            message = (
                f"services of {stack} are on different nodes and can't reach each other on their shared network: {listing}"
            )
            return (WarningView(message=message, hint=_HINT),)
    return ()


def _is_spanned(view: View, name: str, nodes: Iterable[str]) -> bool:
    """Return True if the network connects all of these nodes."""
    network = view.networks.get(name)
    statuses = [view.node_statuses.get(NodeId(node)) for node in nodes]
    if network is None or (network.spec.is_encrypted and not all(map(active_key, statuses))):
        return False
    return all(map(host_of, statuses))


def _by_network(view: View, stack: str) -> dict[str, list[Service]]:
    """Return the stack's services by overlay network."""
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


def stack_problems(stack: StackView) -> Iterator[ProblemView]:
    """Yield the warnings of an otherwise healthy stack as problems."""
    for warning in stack.warnings:
        yield ProblemView(
            level=KNOW, kind="warning", subject=stack.name, stack=stack.name, what=warning.message, next=warning.hint
        )
