"""Views of networks and their state on the nodes."""

from __future__ import annotations

from stackd.api.views.base import View


class SubnetView(View, frozen=True, kw_only=True):
    subnet: str
    gateway: str
    ip_range: str


class AttachmentView(View, frozen=True, kw_only=True):
    """A standalone container attached to a cluster network. `state` is running | stopped."""

    network: str
    network_id: str
    container: str
    container_id: str
    node: str
    addresses: tuple[str, ...]
    state: str


class NetworkView(View, frozen=True, kw_only=True):
    """A network. `state` is ready | waiting (for a subnet; `message` says why) | removing (once it is unused).

    `addresses` out of `capacity` are in use; both are 0 if stackd doesn't allocate the addresses. `services` and `containers`
    list the attached services and standalone containers.
    """

    id: str
    name: str
    stack: str
    driver: str
    state: str
    message: str
    subnets: tuple[SubnetView, ...]
    vxlan_id: int
    internal: bool
    attachable: bool
    ipv6: bool
    addresses: int
    capacity: int
    services: tuple[str, ...]
    labels: dict[str, str]
    driver_options: dict[str, str]
    created_at: str | None
    containers: tuple[AttachmentView, ...] = ()


class NetworkKeysView(View, frozen=True, kw_only=True):
    """Progress of key rotation for encrypted networks. `nodes` counts the nodes on such networks, and `waiting` lists those
    that still need a new key.
    """

    nodes: int
    waiting: tuple[str, ...]


class NetworkNodeView(View, frozen=True, kw_only=True):
    """The state of a network on one node: its number of `tasks` there, and descriptions of any deviations from the desired
    state.
    """

    network: str
    node: str
    tasks: int
    faults: tuple[str, ...]
