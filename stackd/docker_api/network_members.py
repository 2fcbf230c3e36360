"""The containers, peers and services of a cluster network, as shown by `docker network inspect`."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.docker_api.containers import container_of, task_name
from stackd.docker_api.nodes import LOOPBACK_ADDRESS, hostname_of
from stackd.docker_api.request import DockerApiRequest
from stackd.engine.state.model import Network, Task
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Attachment
from stackd.engine.state.view import View
from stackd.spec.docker.body import Body, omit_empty


def network_members(view: View, network: Network, request: DockerApiRequest) -> Body:
    """Return the members of a network for `docker network inspect`: its containers on the node that received the request, and
    the nodes that have tasks on it. A `verbose` request also gets its services.
    """
    tasks = list(_tasks_on(view, network))
    here = {
        container_of(view, task): _endpoint(task_name(view, task), task.id, at)
        for task, at in tasks
        if task.node_id == request.node
    }
    for container in view.guests.values():
        for at in container.attachments:
            if at.network == network.id and container.node_id == request.node and container.runs:
                here[container.id] = _endpoint(container.name, container.id, at)
    nodes = [node for name in sorted({task.node_id for task, _ in tasks}) if (node := view.nodes.get(name)) is not None]
    peers = [{"Name": hostname_of(view, node), "IP": _address(view, node.id)} for node in nodes]
    services = _services(view, network, tasks) if request.is_true("verbose") else None
    return {"Containers": here or None, **omit_empty(Peers=peers, Services=services or None)}


def _tasks_on(view: View, network: Network) -> Iterator[tuple[Task, Attachment]]:
    """Yield the running tasks on a network, each with its addresses on that network."""
    for task in sorted(view.tasks.values(), key=lambda task: task.id):
        if view.status_of(task.id).state is TaskState.RUNNING:
            yield from ((task, at) for at in task.attachments if at.network == network.id)


def _endpoint(name: str, id: str, at: Attachment) -> Body:
    return {"Name": name, "EndpointID": id, "MacAddress": "", "IPv4Address": at.v4, "IPv6Address": at.v6}


def _address(view: View, node: str) -> str:
    status = view.node_statuses.get(node)
    return (status.address if status is not None else "") or LOOPBACK_ADDRESS


def _services(view: View, network: Network, tasks: list[tuple[Task, Attachment]]) -> Body:
    found: Body = {}
    for task, at in tasks:
        service = view.services.get(task.service_id)
        if service is None:
            continue
        end = view.endpoints.get(service.id)
        virtual = next((one.v4 for one in (end.virtual if end is not None else ()) if one.network == network.id), "")
        known = found.setdefault(service.name, {"VIP": virtual.partition("/")[0], "Ports": [], "LocalLBIndex": 0, "Tasks": []})
        address = {"EndpointIP": at.v4.partition("/")[0], "Info": {"Host IP": _address(view, task.node_id)}}
        known["Tasks"].append({"Name": task_name(view, task), "EndpointID": task.id, **address})
    return found
