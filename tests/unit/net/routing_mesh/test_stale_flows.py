"""Tests of which UDP flows the routing mesh resets when its ports change."""

from __future__ import annotations

import pytest

from stackd.net.kernel.conntrack import Flow
from stackd.net.routing_mesh.desired_state import HostWeight, MeshPort
from stackd.net.routing_mesh.reconciler import stale_flow_test

HERE, OTHER, THIRD, ELSEWHERE = "127.0.0.1", "192.0.2.12", "192.0.2.13", "198.51.100.1"


def served_by(hosts: list[str]) -> list[MeshPort]:
    shares = tuple(HostWeight(host=host, tasks=1) for host in hosts)
    return [MeshPort(protocol="udp", number=514, service="logs", shares=shares)] if hosts else []


@pytest.mark.parametrize(
    ("before", "after", "flow", "is_stale"),
    [
        ([], [OTHER], Flow(HERE, 514, HERE), True),
        ([], [OTHER, HERE], Flow(HERE, 514, HERE), False),
        ([], [OTHER], Flow(HERE, 515, HERE), False),
        ([], [OTHER], Flow(ELSEWHERE, 514, ELSEWHERE), False),
        ([OTHER], [OTHER, HERE], Flow(HERE, 514, OTHER), False),
        ([OTHER], [], Flow(HERE, 514, OTHER), True),
        ([THIRD], [OTHER], Flow(HERE, 514, THIRD), True),
    ],
)
def test_udp_flow_is_stale_if_it_leads_to_no_task(before: list[str], after: list[str], flow: Flow, is_stale: bool) -> None:
    assert stale_flow_test(served_by(before), served_by(after), [OTHER], HERE)(flow) is is_stale
