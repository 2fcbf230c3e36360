"""Attachment of standalone Docker containers to cluster networks. The node finds the container, and a manager allocates its
address.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

from stackd.api.cluster import (
    ATTACH_CONTAINER,
    DETACH_CONTAINER,
    FIND_NETWORK,
    AttachContainerRequest,
    DetachContainerRequest,
    FindNetworkRequest,
    FoundNetwork,
)
from stackd.api.node import AttachRequest
from stackd.api.rpc.method import Caller, Empty, Unary
from stackd.api.views import AttachmentView
from stackd.base.errors import Refused
from stackd.base.ids import NetworkId, TaskId
from stackd.daemon.roles.base import NO_CLUSTER, WORKER
from stackd.daemon.roles.supervisor import Supervisor

if TYPE_CHECKING:
    from stackd.agent.executor.docker.attached_containers import AttachedContainers
    from stackd.agent.executor.docker.executor import DockerExecutor


class EndpointRequest(NamedTuple):
    """The name or ID of a `network` that a container is to join, with its DNS `aliases` and static `addresses` there."""

    network: str
    aliases: tuple[str, ...] = ()
    addresses: tuple[str, ...] = ()


class NodeAttachments:
    """Attaches the containers of this node's Docker Engine to cluster networks, on a manager or a worker."""

    def __init__(self, supervisor: Supervisor) -> None:
        self._supervisor = supervisor

    @property
    def containers(self) -> AttachedContainers | None:
        """Return the node's attached containers, or None unless it runs tasks with Docker."""
        executor = self._supervisor.runtime.executor
        return _docker(self._supervisor).attached_containers if executor is not None and executor.name == "docker" else None

    @property
    def is_supported(self) -> bool:
        return not _docker(self._supervisor).attach_unsupported_reason

    def check_supported(self) -> None:
        """Raise Refused if this node's containers can't join cluster networks."""
        if why := _docker(self._supervisor).attach_unsupported_reason:
            raise Refused("network.attach.refused", f"containers on this node cannot join cluster networks: {why}")

    async def find_network(self, word: str, caller: Caller) -> FoundNetwork:
        """Look up a cluster network by name, ID or ID prefix. Raises NotFound or Unavailable."""
        return await _call_cluster(self._supervisor, FIND_NETWORK, FindNetworkRequest(network=word), caller)

    async def attach(self, id: TaskId, name: str, endpoint: EndpointRequest, caller: Caller) -> AttachmentView:
        """Allocate an address for a container on a network and, if it runs, wait until its interface exists. The address is
        released if the interface can't be created. Raises Refused, NotFound or Unavailable.
        """
        self.check_supported()
        supervisor, node = self._supervisor, self._supervisor.data_dir.identity.node_id
        request = AttachContainerRequest(
            network=endpoint.network, container=id, name=name, node=node, aliases=endpoint.aliases, addresses=endpoint.addresses
        )
        view = await _call_cluster(supervisor, ATTACH_CONTAINER, request, caller)
        try:
            await _docker(supervisor).attached_containers.wait_connected(id, NetworkId(view.network_id))
        except Refused:
            await _call_cluster(
                supervisor, DETACH_CONTAINER, DetachContainerRequest(network=view.network, container=id, node=node), caller
            )
            raise
        return view

    async def detach(self, network: str, container: str, caller: Caller) -> None:
        """Detach a container from a network and, if it is on this node, wait until it has left. Raises StackdError."""
        containers = _docker(self._supervisor).attached_containers
        id = containers.attached_id(container)
        await detach(self._supervisor, AttachRequest(network=network, container=id or container), caller)
        if id is not None:
            await containers.wait_detached(id, network)


async def attach(supervisor: Supervisor, request: AttachRequest, caller: Caller) -> AttachmentView:
    """Attach a running container to a network. Raises Refused, NotFound or Unavailable."""
    attachments = NodeAttachments(supervisor)
    attachments.check_supported()
    id, name = await _docker(supervisor).attached_containers.find(request.container)
    return await attachments.attach(id, name, EndpointRequest(request.network), caller)


async def detach(supervisor: Supervisor, request: AttachRequest, caller: Caller) -> Empty:
    """Detach a container from one or all networks. The container doesn't have to exist any more."""
    node = supervisor.data_dir.saved_identity
    cluster_request = DetachContainerRequest(
        network=request.network, container=request.container, node=node.node_id if node is not None else ""
    )
    return await _call_cluster(supervisor, DETACH_CONTAINER, cluster_request, caller)


async def _call_cluster[Q, A](supervisor: Supervisor, method: Unary[Q, A], request: Q, caller: Caller) -> A:
    """Make an RPC call to the cluster's managers. A worker calls a manager with its own node certificate, and a manager makes
    the call as `caller`.
    """
    role, membership = supervisor.role, supervisor.runtime.membership
    if role.state == WORKER and membership is not None:
        return await membership.manager_client.call(method, request)
    return await role.calls.call(method, request, caller)


def _docker(supervisor: Supervisor) -> DockerExecutor:
    executor = supervisor.runtime.executor
    if executor is None:
        raise NO_CLUSTER.with_traceback(None)
    if executor.name != "docker":
        text = "cannot attach containers: this node does not use the Docker executor"
        raise Refused("network.attach.refused", text, hint="run this command on the container's node")
    from stackd.agent.executor.docker.executor import DockerExecutor

    assert isinstance(executor, DockerExecutor)
    return executor
