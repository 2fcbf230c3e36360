"""Attachment of standalone Docker containers to cluster networks. The node finds the container, and a manager allocates its
address.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, TypeVar

from stackd.api.cluster import ATTACH_CONTAINER, DETACH_CONTAINER, AttachContainerRequest, DetachContainerRequest
from stackd.api.node import AttachRequest
from stackd.api.rpc.method import Caller, Empty, Unary
from stackd.api.views import AttachmentView
from stackd.base.errors import Refused
from stackd.base.ids import NetworkId
from stackd.daemon.roles.base import NO_CLUSTER, WORKER
from stackd.daemon.roles.supervisor import Supervisor

if TYPE_CHECKING:
    from stackd.agent.executor.docker.executor import DockerExecutor

Q = TypeVar("Q")
A = TypeVar("A")


async def attach(supervisor: Supervisor, request: AttachRequest, caller: Caller) -> AttachmentView:
    """Allocate an address for a container on a network, and wait until its interface exists. The address is released if the
    interface can't be created. Raises Refused, NotFound or Unavailable.
    """
    docker = _docker(supervisor)
    if why := docker.attach_unsupported_reason:
        raise Refused("network.attach.refused", f"containers on this node cannot join cluster networks: {why}")
    node = supervisor.data_dir.identity.node_id
    id, name = await docker.attached_containers.find(request.container)
    cluster_request = AttachContainerRequest(network=request.network, container=id, name=name, node=node)
    view = await _call_cluster(supervisor, ATTACH_CONTAINER, cluster_request, caller)
    try:
        await docker.attached_containers.wait_connected(id, NetworkId(view.network_id))
    except Refused:
        undo = DetachContainerRequest(network=request.network, container=id, node=node)
        await _call_cluster(supervisor, DETACH_CONTAINER, undo, caller)
        raise
    return view


async def detach(supervisor: Supervisor, request: AttachRequest, caller: Caller) -> Empty:
    """Detach a container from one or all networks. The container doesn't have to exist any more."""
    node = supervisor.data_dir.saved_identity
    cluster_request = DetachContainerRequest(
        network=request.network, container=request.container, node=node.node_id if node is not None else ""
    )
    return await _call_cluster(supervisor, DETACH_CONTAINER, cluster_request, caller)


async def _call_cluster(supervisor: Supervisor, method: Unary[Q, A], request: Q, caller: Caller) -> A:
    """Make an RPC call to the cluster's managers. A worker calls a manager with its own node certificate, and a manager makes
    the call as `caller`.
    """
    role, membership = supervisor.role, supervisor.membership
    if role.state == WORKER and membership is not None:
        return await membership.manager_client.call(method, request)
    return await role.calls.call(method, request, caller)


def _docker(supervisor: Supervisor) -> DockerExecutor:
    executor = supervisor.executor
    if executor is None:
        raise NO_CLUSTER
    if executor.name != "docker":
        text = "cannot attach containers: this node does not use the Docker executor"
        raise Refused("network.attach.refused", text, hint="run this command on the container's node")
    from stackd.agent.executor.docker.executor import DockerExecutor

    assert isinstance(executor, DockerExecutor)
    return executor
