"""The addresses from which nodes accept VXLAN packets."""

from __future__ import annotations

from contextlib import nullcontext
from ipaddress import ip_interface
from types import SimpleNamespace

import msgspec

from stackd.api.agent.messages import OVERLAY_FEATURE
from stackd.base.ids import NodeId
from stackd.base.time import Instant
from stackd.engine.state.nodes.addresses import reported_addresses
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.values import NodeDescription, NodeState
from stackd.manager.networks.senders import VxlanSenders
from stackd.net.kernel.netlink import Link
from stackd.net.routing_mesh import members
from stackd.net.routing_mesh.desired_state import NO_MESH, merge_mesh_update


def report(senders: VxlanSenders, number: int, *features: str) -> bool:
    description = NodeDescription(hostname=f"n{number}", features=(OVERLAY_FEATURE, *features))
    status = NodeStatus(
        id=NodeId(f"n{number}"), state=NodeState.DOWN, at=Instant(0), description=description, address=f"192.0.2.{number}"
    )
    return senders.update(status.id, status)


def test_allowed_vxlan_senders_are_all_addresses_of_all_nodes_once_there_are_several() -> None:
    senders = VxlanSenders()
    assert report(senders, 1, "addresses=10.0.0.1")
    assert not senders.addresses
    assert report(senders, 2, "addresses=")
    assert not report(senders, 2, "addresses=")
    assert senders.addresses == ("10.0.0.1", "192.0.2.1", "192.0.2.2")
    assert senders.update(NodeId("n2"), None)
    assert not senders.addresses


def test_invalid_entries_in_the_ip_addresses_that_a_node_reports_are_ignored() -> None:
    assert reported_addresses(["addresses=10.0.0.1,} drop,fd00::1%x;y"]) == {"10.0.0.1", "fd00::1"}


def test_partial_routing_mesh_update_keeps_the_list_of_allowed_vxlan_senders() -> None:
    known = msgspec.structs.replace(NO_MESH, senders=("192.0.2.1",))
    assert merge_mesh_update(known, msgspec.structs.replace(NO_MESH, complete=False)).senders == known.senders


def test_node_reports_only_addresses_that_other_hosts_can_see(monkeypatch) -> None:
    links = [Link(1, "lo"), Link(2, "eth0"), Link(3, "docker0")]
    own = [(1, "127.0.0.1/8"), (2, "192.0.2.1/24"), (2, "fe80::1/64"), (2, "fd00::1/64"), (3, "172.17.0.1/16")]
    netlink = SimpleNamespace(links=lambda: links, addresses=lambda: [(index, ip_interface(text)) for index, text in own])
    monkeypatch.setattr(members, "Netlink", lambda: nullcontext(netlink))
    assert reported_addresses([members.address_feature()]) == {"192.0.2.1", "fd00::1"}
