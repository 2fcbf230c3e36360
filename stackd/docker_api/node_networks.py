"""Cluster networks in Docker's JSON format on a worker.

A worker knows only the networks that its containers use, and only some of their fields.
"""

from __future__ import annotations

from stackd.docker_api.fields import ZERO_TIME, with_stack
from stackd.docker_api.objects import SWARM, VXLAN_OPTION, matches_network, network_filters
from stackd.docker_api.request import DockerApiRequest
from stackd.engine.state.model import OVERLAY
from stackd.net.desired_state import DesiredNetwork
from stackd.spec.docker.body import Body


def node_network_body(network: DesiredNetwork, *, attachable: bool) -> Body:
    """Return the JSON of a network for `docker network ls` and `inspect`."""
    pools = [{"Subnet": one.subnet, "Gateway": one.gateway} for one in network.subnets]
    return {
        "Name": network.name,
        "Id": network.id,
        "Created": ZERO_TIME,
        "Scope": SWARM,
        "Driver": OVERLAY,
        "EnableIPv6": any(":" in one.subnet for one in network.subnets),
        "IPAM": {"Driver": "default", "Options": None, "Config": pools},
        "Internal": network.internal,
        "Attachable": attachable,
        "Ingress": False,
        "ConfigFrom": {"Network": ""},
        "ConfigOnly": False,
        "Containers": {},
        "Options": {VXLAN_OPTION: str(network.vni), **({"encrypted": ""} if network.encrypted else {})},
        "Labels": with_stack((), network.stack),
    }


def filter_networks(networks: list[Body], request: DockerApiRequest) -> list[Body]:
    """Return the networks that match the request's filters. Raises HttpError(400)."""
    filters = network_filters(request)
    return [one for one in networks if matches_network(filters, one["Id"], one["Name"], OVERLAY, one["Labels"], is_used=True)]
