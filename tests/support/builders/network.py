"""Helpers for engine tests with networks: network specs, attached services, and lookups of allocated addresses."""

from __future__ import annotations

from typing import Any

from stackd.engine.state.model import Task
from stackd.engine.state.status import Endpoint, NetworkStatus
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import Attachment
from stackd.engine.state.view import View
from stackd.spec.stack import NetworkAttachment, NetworkSpec, Pool, TaskSpec
from tests.support.builders.engine import ToyCluster, a_spec, settings

FRONT = NetworkSpec(name="shop_front")


def a_network(name: str = "shop_front", subnet: str = "", **fields: Any) -> NetworkSpec:
    """Return a network spec, with one address pool if `subnet` is given."""
    pools = (Pool(subnet=subnet),) if subnet else ()
    return NetworkSpec(name=name, pools=fields.pop("pools", pools), **fields)


def a_spec_on(*networks: str, image: str = "v1", **fields: Any) -> TaskSpec:
    """Return a task spec that is attached to the given networks."""
    return a_spec(image, networks=tuple(NetworkAttachment(network=name) for name in networks), **fields)


def run_on(cluster: ToyCluster, network: NetworkSpec, replicas: int = 1, **fields: Any) -> None:
    """Deploy `shop_web` on one network of its stack."""
    wanted = settings(replicas, **{name: fields.pop(name) for name in ("endpoint_mode", "mode", "update") if name in fields})
    cluster.deploy(("web", a_spec_on(network.name, **fields), wanted), objects={"networks": (network,)})


def status_of(view: View, name: str) -> NetworkStatus:
    network = view.networks.get(name)
    assert network is not None
    status = view.network_statuses.get(network.id)
    assert status is not None
    return status


def endpoint_of(cluster: ToyCluster, service: str = "shop_web") -> Endpoint:
    endpoint = cluster.view.endpoints.get(cluster.service(service).id)
    assert endpoint is not None
    return endpoint


def address_of(holder: Task | Endpoint) -> str:
    """Return the IPv4 address of a task or endpoint on its only network, without the prefix length."""
    held: tuple[Attachment, ...] = holder.attachments if isinstance(holder, Task) else holder.virtual
    assert len(held) == 1
    return held[0].v4.partition("/")[0]


def addresses_in_use(view: View) -> list[str]:
    """Return the addresses of all unfinished tasks and all service endpoints."""
    tasks = [task for task in view.tasks.values() if view.status_of(task.id).state <= TaskState.RUNNING]
    held = [one for task in tasks for one in task.attachments]
    held += [one for endpoint in view.endpoints.values() for one in endpoint.virtual]
    return [f"{one.network} {text}" for one in held for text in (one.v4, one.v6) if text]
