"""Decides whether a replica in Compose's dialect may leave its node for a better balance (design/volumes). Read-only.

Such a file was written for one host, so anything that might differ on another one keeps the replica where it is.
"""

from __future__ import annotations

from stackd.base.ids import NodeId
from stackd.engine.state.host_policy import host_access_of
from stackd.engine.state.model import OVERLAY, Service, Task
from stackd.engine.state.nodes.addresses import host_of
from stackd.engine.state.services.executor_choice import PER_NODE, chosen_executor
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import reports_data
from stackd.engine.state.volumes.layers import wanted_folders
from stackd.spec.stack import PROCESS, PublishMode, ServiceMode, TaskSpec
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind

_VOLUMES_ON_NODE = (MountKind.LOCAL_VOLUME, MountKind.ANONYMOUS_VOLUME)


def may_spread(view: View, service: Service, spec: TaskSpec) -> bool:
    """Return True if a service has several replicas, and its definition ties none of them to a host."""
    if service.settings.mode is not ServiceMode.REPLICATED or service.settings.replicas < 2:
        return False
    if any(mount_kind(mount) in _VOLUMES_ON_NODE for mount in spec.container.mounts):
        return False
    if any(host_access_of(spec)) or spec.container.privileged:
        return False
    return _runs_same_program_everywhere(view, service, spec) and _has_same_network_everywhere(view, spec)


def may_have_data(view: View, task: Task) -> bool:
    """Return True unless the node of a started task has reported that it keeps nothing there, such as an image's VOLUME."""
    return bool(view.status_of(task.id).data) or not reports_data(view, task.node_id)


def has_files_outside_volumes(view: View, service: Service, node_id: NodeId) -> bool:
    """Return True if a node has found what looks like data in a running container of the service."""
    status = view.node_statuses.get(node_id)
    if status is None:
        return False
    running = (layer for layer in status.description.layers if layer.service == service.name and not layer.ended_at)
    return any(wanted_folders(view, layer) for layer in running)


def _runs_same_program_everywhere(view: View, service: Service, spec: TaskSpec) -> bool:
    nodes = [status for status in view.node_statuses.values() if status.state is NodeState.READY]
    may_run_without_image = chosen_executor(service, spec) in (PROCESS, PER_NODE)
    if may_run_without_image and any(PROCESS in node.description.executors for node in nodes):
        return False
    images = dict(spec.container.local_ids)
    return len({images.get(node.id) for node in nodes}) <= 1


def _has_same_network_everywhere(view: View, spec: TaskSpec) -> bool:
    if any(port.mode is PublishMode.HOST or port.host_ip for port in spec.ports):
        return False
    if any(line.startswith("host-gateway ") for line in spec.container.hosts):
        return False
    if spec.network_of:
        return False
    if not spec.networks:
        return True
    networks = (view.networks.get(attachment.network) for attachment in spec.networks)
    if any(network is None or network.spec.driver != OVERLAY for network in networks):
        return False
    return all(host_of(status) for status in view.node_statuses.values() if status.state is NodeState.READY)
