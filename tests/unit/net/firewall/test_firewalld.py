"""Tests of what stackd does when firewalld rejects the packets of Docker's bridge, as it does if it starts after Docker."""

from __future__ import annotations

from ipaddress import IPv4Network

import pytest

from stackd.net.firewall import firewalld
from stackd.net.firewall.nftables import NftablesTable
from stackd.net.firewall.reconciler import FirewallReconciler, HostRuleset
from stackd.net.kernel.host_interfaces import HostInterfaces
from stackd.net.kernel.netlink import Link, Route

FORWARD = {"family": "inet", "table": "firewalld", "name": "filter_FORWARD", "hook": "forward", "policy": "accept"}
REJECTS_ALL = NftablesTable([{"chain": FORWARD}, {"rule": {"chain": "filter_FORWARD", "expr": [{"reject": None}]}}], [FORWARD])
HOST = HostInterfaces((Link(2, "eth0"), Link(3, "docker0")), (Route(IPv4Network("0.0.0.0/0"), 2),))


@pytest.mark.parametrize(("uses_docker", "expected"), [(True, [("firewall-cmd", "--add-interface=eth0")]), (False, [])])
def test_uplink_is_bound_for_dockers_bridge_only_if_tasks_use_it(
    monkeypatch: pytest.MonkeyPatch, uses_docker: bool, expected: list[tuple[str, ...]]
) -> None:
    commands = []
    monkeypatch.setattr("os.geteuid", lambda: 0)
    monkeypatch.setattr("stackd.net.firewall.reconciler.read_ruleset", lambda: HostRuleset(nftables=[REJECTS_ALL]))
    monkeypatch.setattr(firewalld, "run_program", lambda *command: commands.append(command))
    FirewallReconciler().sync(HOST, uses_docker=uses_docker)
    assert commands == expected


def test_hint_for_dockers_bridge_is_a_restart_because_docker_refuses_another_zone() -> None:
    (warning,) = HostRuleset(nftables=[REJECTS_ALL]).warnings(HOST, uses_docker=True)
    assert warning.hint == "run `systemctl restart docker`"
