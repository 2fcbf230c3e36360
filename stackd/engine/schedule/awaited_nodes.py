"""Tells a new service that waits for a node of the cluster file from one that no node will ever suit."""

from __future__ import annotations

from dataclasses import replace

from stackd.engine.schedule.placement import PlacementFailure
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.model import Service
from stackd.engine.state.model.cluster_file import DeclaredNode
from stackd.engine.state.nodes.constraints import parsed
from stackd.engine.state.services.task_waits import NODE_AWAITED
from stackd.engine.state.sources.cluster_file_entries import declaration
from stackd.engine.state.view import View
from stackd.spec.syntax.constraints import Attribute


def with_awaited_nodes(view: View, service: Service, failure: PlacementFailure) -> PlacementFailure:
    """Turn the lack of a node into a wait for those that may suit the service. A failure about data stays as it is."""
    declared = declaration(view)
    if (
        not declared.owned
        or service.previous is not None
        or service.is_triggered
        or failure.code.startswith("schedule.volume_")
    ):
        return failure
    constraints = spec_of(view, service.spec).placement.constraints
    names = [one.name for one in declared.nodes if one.node_id not in view.node_statuses and _may_suit(one, constraints)]
    message = f"{failure.message}; waiting for {' or '.join(names)} to join"
    return replace(failure, code=NODE_AWAITED, message=message) if names else failure


def _may_suit(node: DeclaredNode, constraints: tuple[str, ...]) -> bool:
    """Check the constraints on labels, which are all that is known of a node before it joins."""
    on_labels = (one for one in map(parsed, constraints) if one is not None and one.attribute is Attribute.NODE_LABEL)
    return all((dict(node.labels).get(one.label, "").lower() == one.value.lower()) == one.equal for one in on_labels)
