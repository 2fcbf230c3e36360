"""Derives the default executor of a service for which none is stored, so that it keeps running as it does."""

from __future__ import annotations

from stackd.engine.slots.slots import node_matches
from stackd.engine.state.model import Service
from stackd.engine.state.services.executor_choice import PER_NODE, has_command
from stackd.engine.state.view import View
from stackd.spec.stack import CONTAINER, DOCKER, PROCESS


def observed_executor(view: View, service: Service) -> str:
    """Return the executor that matches how a service runs on the current nodes, or PER_NODE if they differ in that."""
    row = view.specs.get(service.submitted.spec)
    if row is None or not has_command(row.spec) or row.spec.executor in (CONTAINER, DOCKER):
        return CONTAINER
    nodes = [status for status in view.node_statuses.values() if status.description.hostname]
    # A node whose Docker Engine is unreachable lists no executor.
    without_docker = [status.id for status in nodes if PROCESS in status.description.executors]
    if not nodes:
        return PER_NODE
    if len(without_docker) == len(nodes):
        return PROCESS
    if any(node_matches(view, row.spec, node_id) for node_id in without_docker):
        return PER_NODE
    return CONTAINER
