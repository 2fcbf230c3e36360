"""A route gets another backend when all of its tasks have gone, so that no repeated try finds their replacement."""

import pytest

from stackd.base.ids import TaskId
from stackd.ingress.desired_state import IngressRoute, NodeIngress, RouteBackend
from stackd.ingress.haproxy_config import BACKEND_MAP, WAITING, BackendKind, backend_names
from stackd.ingress.haproxy_tables import plan_tables


def plan(tasks, earlier=None, *, has_lua=True, busy=()):
    servers = tuple(RouteBackend(task=TaskId(task), address="10.0.0.2") for task in tasks)
    site = IngressRoute(host="a.test", path="/", service="web", port=80, servers=servers, waits=not tasks)
    backends = earlier.maps[BACKEND_MAP] if earlier else {}
    present = {backend: set(servers) for backend, servers in earlier.servers.items()} if earlier else {}
    wanted = NodeIngress(ports=(80, 443), sites=(site,))
    return plan_tables(wanted, backends, dict.fromkeys(busy, frozenset()) | present, (), has_lua=has_lua)


def servers_in(tables):
    return {backend: sorted(servers) for backend, servers in tables.servers.items()}


@pytest.mark.parametrize(
    ("before", "after", "expected"),
    [
        ("a", "b", {"b0": [WAITING], "b1": ["b.80", WAITING]}),
        ("a", "", {"b0": [WAITING], "b1": [WAITING]}),
        ("", "a", {"b0": ["a.80", WAITING]}),
        ("ab", "bc", {"b0": ["b.80", "c.80", WAITING]}),
    ],
)
def test_backend_is_left_with_its_last_task(before, after, expected):
    assert servers_in(plan(after, plan(before))) == expected


def test_backend_is_kept_if_requests_cannot_wait():
    assert servers_in(plan("b", plan("a", has_lua=False), has_lua=False)) == {"b0": ["b.80"]}


def test_backend_is_kept_if_no_other_is_free():
    assert servers_in(plan("b", plan("a"), busy=backend_names(BackendKind.PLAIN))) == {"b0": ["b.80", WAITING]}
