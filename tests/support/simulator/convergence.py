"""Convergence check for a simulated cluster: the managers' records and the containers on the hosts must both match the desired
state.

The check is read-only. No findings means that the cluster has reached a steady state.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping

from stackd.base.ids import NodeId
from stackd.engine.slots.health import service_health
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import NodeState, RevisionState
from stackd.engine.state.view import View
from tests.support.simulator.host import FakeHost


def find_convergence_gaps(view: View, hosts: Mapping[NodeId, FakeHost]) -> list[str]:
    """Return a description of each remaining difference from the desired state."""
    findings = list(_unconverged(view))
    for node_id, host in hosts.items():
        findings += _node_not_ready(view, node_id, host)
        findings += _stray_containers(view, node_id, host)
        findings += _missing_containers(view, node_id, host)
    return findings


def _unconverged(view: View) -> Iterator[str]:
    for service in view.services.values():
        health = service_health(view, service)
        if not health.converged:
            yield f"{service.name} is {health.health}: {health.message}"
    for revision in view.revisions_in(RevisionState.ROLLING):
        yield f"revision {revision.label} has not ended"
    for task in view.tasks.values():
        if task.desired > TaskState.COMPLETE and not is_terminal(view.status_of(task.id).state):
            yield f"task {task.id} has not stopped"


def _node_not_ready(view: View, node_id: NodeId, host: FakeHost) -> Iterator[str]:
    status = view.node_statuses.get(node_id)
    if status is None or status.state != NodeState.READY:
        yield f"{host.hostname} is not ready"


def _stray_containers(view: View, node_id: NodeId, host: FakeHost) -> Iterator[str]:
    """Yield the containers on a host that should have been stopped or removed."""
    for task_id, container in host.containers.items():
        task = view.tasks.get(task_id)
        if task is None:
            yield f"{host.hostname} still has {task_id}"
        elif container.running and (task.desired > TaskState.COMPLETE or task.node_id != node_id):
            yield f"{task_id} still runs on {host.hostname}"


def _missing_containers(view: View, node_id: NodeId, host: FakeHost) -> Iterator[str]:
    """Yield a message for each task that the managers consider running on this simulated host, but that has no running
    container there.
    """
    for task in view.tasks_of_node(node_id):
        container = host.containers.get(task.id)
        if view.status_of(task.id).state == TaskState.RUNNING and not (container and container.running):
            yield f"{task.id} should run on {host.hostname}"
