"""Merging of network updates into a node's desired state."""

from __future__ import annotations

from stackd.base.ids import NetworkId, ServiceId
from stackd.net.desired_state import DesiredNetwork, NetworkService, NodeNetworks, merge_update

FRONT, BACK = NetworkId("front"), NetworkId("back")


def a_network(id: NetworkId, *services: NetworkService, complete: bool = True, gone: str = "") -> DesiredNetwork:
    left = (ServiceId(gone),) if gone else ()
    return DesiredNetwork(id=id, name=f"shop_{id}", services=services, complete=complete, gone=left)


def a_service(name: str, v4: str = "") -> NetworkService:
    return NetworkService(id=ServiceId(name), name=name, stack="shop", v4=v4)


def test_complete_network_update_replaces_the_known_state() -> None:
    known = {BACK: a_network(BACK)}
    after = merge_update(known, NodeNetworks(generation=2, complete=True, networks=(a_network(FRONT),)))
    assert after == {FRONT: a_network(FRONT)}


def test_partial_network_update_changes_only_the_listed_services() -> None:
    known = {FRONT: a_network(FRONT, a_service("api"), a_service("db"), a_service("web")), BACK: a_network(BACK)}
    update = a_network(FRONT, a_service("web", "10.0.0.9"), a_service("cache"), complete=False, gone="db")
    after = merge_update(known, NodeNetworks(generation=2, complete=False, networks=(update,), dropped=(BACK,)))
    assert after == {FRONT: a_network(FRONT, a_service("api"), a_service("cache"), a_service("web", "10.0.0.9"))}
