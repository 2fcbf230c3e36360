"""The backends of virtual IPs, and their nftables rules."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.base.ids import NetworkId, NodeId, ServiceId, TaskId
from stackd.net.desired_state import DesiredNetwork, NetworkMember, NetworkService
from stackd.net.overlay.load_balancer import (
    NAMED_MAP_FROM,
    keeping_positions,
    render_isolation_update,
    render_table,
    render_update,
    vip_backends,
)
from stackd.net.overlay.load_balancer_netlink import MAX_BACKENDS, encode_backend_update
from stackd.net.overlay.local_status import LocalTaskStatus, with_local_status

FRONT = NetworkId("front")
ATTACHED = LocalTaskStatus(serves=True, networks=frozenset({FRONT}), address="10.213.0.9")


def a_member(number: int, *, balanced: bool = True) -> NetworkMember:
    v4, v6 = f"10.0.0.{number}", f"fd00::{number}"
    return NetworkMember(task_id=TaskId(f"t{number}"), node_id=NodeId("n"), slot=number, v4=v4, v6=v6, balanced=balanced)


def a_network(*members: NetworkMember) -> DesiredNetwork:
    web = NetworkService(id=ServiceId("web"), name="shop_web", stack="shop", v4="10.0.0.100", v6="fd00::100", members=members)
    direct = NetworkService(id=ServiceId("db"), name="shop_db", stack="shop", members=members)
    return DesiredNetwork(id=FRONT, name="shop_front", services=(web, direct))


def test_virtual_ip_backends_exclude_stopping_and_unhealthy_tasks() -> None:
    members = a_member(2), a_member(3, balanced=False), a_member(4), a_member(5)
    own = {
        TaskId("t2"): ATTACHED,
        TaskId("t3"): ATTACHED,
        TaskId("t4"): LocalTaskStatus(serves=False, networks=frozenset({FRONT})),
    }
    assert vip_backends(with_local_status(a_network(*members), own)) == {"10.0.0.100": ("10.0.0.2",), "fd00::100": ("fd00::2",)}


def test_virtual_ip_uses_the_bridge_address_of_a_task_without_an_overlay_interface() -> None:
    own = {TaskId("t2"): ATTACHED, TaskId("t3"): LocalTaskStatus(serves=True, networks=frozenset(), address="10.213.0.3")}
    balance = vip_backends(with_local_status(a_network(a_member(2), a_member(3)), own))
    assert balance == {"10.0.0.100": ("10.0.0.2", "10.213.0.3"), "fd00::100": ("fd00::2",)}


def test_load_balancer_rules_match_the_golden_file() -> None:
    balance = {"10.0.0.100": ("10.0.0.2", "10.0.0.3"), "10.0.0.101": (), "fd00::100": ("fd00::2",)}
    assert render_table(balance, "eth0") == Path(__file__).with_name("balance.nft").read_text()


def test_load_balancer_update_touches_only_the_changed_virtual_ips() -> None:
    before = {"10.0.0.100": ("10.0.0.2",), "10.0.0.101": ("10.0.0.3",), "10.0.0.102": ("10.0.0.4",)}
    after = {"10.0.0.100": ("10.0.0.2",), "10.0.0.101": (), "10.0.0.103": ("10.0.0.5",)}
    text = render_update(before, after)
    assert "10.0.0.100" not in text
    assert "to_0a000064" not in text
    assert text.splitlines()[:3] == [
        "delete element inet stackd services4 { 10.0.0.102 }",
        "flush chain inet stackd to_0a000066",
        "delete chain inet stackd to_0a000066",
    ]
    assert text.count("flush chain inet stackd to_0a000065") == 1
    assert "add element inet stackd services4 { 10.0.0.103 : goto to_0a000067 }" in text
    assert render_update(after, after) == ""


def test_load_balancer_uses_raw_netlink_only_for_backend_changes_of_existing_virtual_ips() -> None:
    before = {"10.0.0.100": ("10.0.0.2",), "10.0.0.101": ()}
    assert encode_backend_update(before, before | {"10.0.0.101": ("10.0.0.3",)})
    assert not encode_backend_update(before, before)
    assert not encode_backend_update(before, before | {"10.0.0.100": ()})
    assert not encode_backend_update(before, before | {"10.0.0.102": ("10.0.0.3",)})
    assert not encode_backend_update(before, before | {"10.0.0.101": ("10.0.0.3",) * (MAX_BACKENDS + 1)})
    assert not encode_backend_update(before, before | {"10.0.0.101": ("10.0.0.3",) * NAMED_MAP_FROM})
    assert encode_backend_update({"10.0.0.101": ("10.0.0.2",) * NAMED_MAP_FROM}, {"10.0.0.101": ("10.0.0.3",) * MAX_BACKENDS})
    assert encode_backend_update({"fd00::100": ("fd00::2",) * MAX_BACKENDS}, {"fd00::100": ("fd00::3",) * MAX_BACKENDS})


@pytest.mark.parametrize(("removed", "added"), [(10, 10), (10, 0), (0, 10), (3, 9), (9, 3)])
def test_change_of_a_large_service_rewrites_only_the_backends_that_changed(removed: int, added: int) -> None:
    addresses = [f"10.0.1.{number}" for number in range(200 + added)]
    before = {"10.0.0.100": tuple(sorted(addresses[:200]))}
    wanted = sorted(addresses[removed:])
    after = keeping_positions(before, {"10.0.0.100": tuple(wanted)})
    assert sorted(after["10.0.0.100"]) == wanted
    assert len(set(enumerate(after["10.0.0.100"])) - set(enumerate(before["10.0.0.100"]))) <= max(removed, added)
    assert len(encode_backend_update(before, after)) < 1500  # all 200 take 5,600 bytes


def test_large_service_keeps_every_backend_if_two_tasks_claim_one_address() -> None:
    addresses = tuple(f"10.0.1.{number}" for number in range(100))
    plain = {"10.0.0.100": addresses}
    doubled = {"10.0.0.100": (addresses[0], *addresses)}
    assert keeping_positions(plain, doubled) == doubled
    assert keeping_positions(doubled, plain) == plain


def test_firewall_chain_between_tasks_is_part_of_the_load_balancers_nftables_table() -> None:
    isolation_chain = "    chain gate {\n        drop\n    }\n"
    assert render_table({}, "eth0", isolation_chain) == f"table inet stackd {{\n{isolation_chain}}}\n"
    assert isolation_chain in render_table({"10.0.0.100": ()}, "eth0", isolation_chain)
    assert (
        render_isolation_update(isolation_chain) == f"flush chain inet stackd gate\ntable inet stackd {{\n{isolation_chain}}}\n"
    )
