"""The rules of routes on their way to the ingress nodes, and the request counts that come back."""

from __future__ import annotations

import pytest

from stackd.base.records import encode
from stackd.base.time import MINUTE, SECOND, Instant
from stackd.daemon.listeners.route_metrics import route_metrics
from stackd.engine.admit.inputs import IngressChanges, UpdateCluster
from stackd.ingress.traffic import TrafficReport
from stackd.manager.ingress import routes
from stackd.manager.views.hazards.reports import hazard_problems, hazard_warnings
from stackd.manager.views.routes.ingress import name_views
from stackd.spec.stack import ForwardAuth, Route
from tests.support.builders.engine import TEST_USER
from tests.support.builders.routes import NODE, RoutedCluster, routed

OPEN, OTHER = Route(host="a.test", port=80), Route(host="b.test", port=80)
ADMIN = Route(host="a.test", path="/admin", port=80, users="admins")


def test_route_answers_503_until_its_secret_has_valid_users_and_nodes_never_get_a_password() -> None:
    shop = RoutedCluster()
    assert shop.deploy(web=routed(OPEN, ADMIN))["a.test/admin"].status == 503
    assert "the secret admins does not exist" in shop.problems()[0]
    for content, words in (
        (b"", "has no users"),
        (b"hunter2\n", "line 1 is not"),
        (b"ann:$6$x$y", "unsupported password hash"),
    ):
        shop.put_secret("admins", content)
        assert (shop.routes()["a.test/admin"].status, shop.routes()["a.test"].status) == (503, 0)
        assert words in shop.problems()[0]
    shop.put_secret("admins", b"\xef\xbb\xbf# staff\r\nann:hunter2\r\n\r\n")
    admin = shop.routes()["a.test/admin"]
    assert (admin.status, [name for name, _ in admin.rules.basic_auth.logins], shop.problems()) == (0, ["ann"], [])
    assert b"hunter2" not in encode(admin)


def test_forward_auth_follows_the_tasks_of_the_named_service() -> None:
    shop = RoutedCluster()
    web = routed(Route(host="a.test", port=80, forward_auth=ForwardAuth(url="http://sso:9091/verify")))
    assert shop.deploy(web=web)["a.test"].status == 503
    assert "sso names no service" in shop.warnings()
    auth = shop.deploy(web=web, sso=routed())["a.test"].auth
    assert (auth.service, auth.port, len(auth.servers)) == ("shop_sso", 9091, 1)
    by_host = routed(Route(host="a.test", port=80, forward_auth=ForwardAuth(url="https://b.test/verify")))
    auth = shop.deploy(web=by_host, sso=routed(OTHER))["a.test"].auth
    assert (auth.service, auth.port, auth.https) == ("shop_sso", 80, False)


def test_exception_for_one_route_leaves_the_others_served(monkeypatch: pytest.MonkeyPatch) -> None:
    build = routes.ingress_route
    monkeypatch.setattr(
        routes, "ingress_route", lambda view, one, key: 1 / 0 if one.host == "a.test" else build(view, one, key)
    )
    shop = RoutedCluster()
    found = shop.deploy(web=routed(OPEN, OTHER))
    assert (found["a.test"].status, len(found["b.test"].servers)) == (503, 1)
    assert [fault.work.action for fault in shop.faults.current(shop.view)] == ["send the route a.test"]


def test_route_update_split_into_several_messages_marks_all_but_the_last_as_continued() -> None:
    shop = RoutedCluster()
    shop.deploy(web=routed(*(Route(host=f"h{number}.test", port=80) for number in range(routes.ROUTES_PER_MESSAGE + 1))))
    assert [message.is_continued for message in shop.table.messages(NODE)] == [True, False]


def test_trusted_proxies_are_normalized_and_sent_to_ingress_nodes() -> None:
    shop = RoutedCluster()
    shop.cluster.submit(UpdateCluster(principal=TEST_USER, ingress=IngressChanges(trust=("203.0.113.7/24", "::1"))))
    shop.cluster.submit(UpdateCluster(principal=TEST_USER, ingress=IngressChanges(distrust=("::1",))))
    shop.routes()
    assert next(shop.table.messages(NODE)).settings.trusted_proxies == ("203.0.113.0/24",)


def test_service_that_answers_mostly_5xx_is_a_problem_until_it_recovers() -> None:
    shop = RoutedCluster()
    task = shop.deploy(web=routed(OPEN))["a.test"].servers[0].task
    shop.now = shop.view.now

    def answer(good: int, bad: int, after: int = 20 * SECOND) -> list[str]:
        shop.now, counts = Instant(shop.now + after), (good, 0, 0, bad)
        shop.table.record(TrafficReport(routes=(("a.test", counts), ("gone.test", counts)), tasks=((task, counts),)))
        return shop.problems()

    assert answer(0, 3) == [], "a few errors say too little"
    assert answer(1000, 100) == []
    assert answer(5, 55) == [
        "shop_web answers most requests with a server error: 55 of the last 60 responses for a.test were 5xx"
    ]
    assert answer(20, 0) == []
    assert (shop.activity.tasks[task].total, list(shop.activity.routes)) == ((1025, 0, 0, 158), ["a.test"])
    assert answer(0, 50) != []
    assert answer(0, 0, after=6 * MINUTE) == []
    shop.deploy(other=routed())
    assert (shop.activity.routes, shop.activity.tasks) == ({}, {})


def test_view_and_metrics_have_the_rate_status_classes_and_latency_of_a_route() -> None:
    shop = RoutedCluster()
    shop.deploy(web=routed(OPEN))
    shop.table.record(TrafficReport(routes=(("a.test", (108, 0, 12, 0, 120, 12, 12, 12)),)))
    traffic = name_views(shop.view, shop.activity, shop.now)[0].traffic
    assert (traffic.requests_per_second, traffic.responses) == (2.0, {"2xx": 108, "3xx": 0, "4xx": 12, "5xx": 0})
    assert (traffic.latency_p50_seconds, traffic.latency_p95_seconds) == (0.0078, 0.075)
    responses, latency = route_metrics(shop.activity)
    assert [sample.value for sample in responses.samples] == [108, 0, 12, 0]
    assert [sample.value for sample in latency.samples[:5]] == [0, 108, 108, 108, 120]


@pytest.mark.parametrize(
    ("own", "is_exposed"),
    [
        ([Route(host="a.example.com", port=80)], True),
        ([Route(host="a.example.com", port=80), Route(host="a.example.com", path="/admin", port=80)], False),
        ([Route(host="a.example.com", port=80, allow=("10.0.0.0/8",))], False),
        ([Route(host="a.example.com", path="/ad", port=80)], False),
        ([Route(host="b.a.example.com", port=80), Route(host="example.com", port=80)], False),
    ],
)
def test_plan_and_status_warn_if_a_host_name_bypasses_the_access_rule_of_a_matching_wildcard_route(own, is_exposed) -> None:
    shop = RoutedCluster()
    shop.deploy(admin=routed(Route(host="*.example.com", path="/admin", port=80, allow=("10.0.0.0/8",))), web=routed(*own))
    message = (
        "the access rules of *.example.com/admin do not protect a.example.com/admin, because a.example.com has its own route"
    )
    assert [one.message for one in hazard_warnings(shop.view, ["shop"])] == [f"shop: {message}"] * is_exposed
    assert [one.what for one in hazard_problems(shop.view)] == [f"shop: {message}"] * is_exposed
    assert list(hazard_warnings(shop.view, ["other"])) == []
