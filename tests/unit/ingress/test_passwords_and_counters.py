"""Password hashes, the arithmetic of request counters, the access log's size, and routes that don't fit HAProxy."""

from __future__ import annotations

from pathlib import Path

import pytest

from stackd.images.model import lowest_tcp_port
from stackd.ingress import haproxy_config
from stackd.ingress.access_log import rotate_access_log
from stackd.ingress.desired_state import IngressRoute, NodeIngress
from stackd.ingress.haproxy_tables import MAX_RULES_BYTES, MAX_WORD_BYTES, is_word, plan_tables
from stackd.ingress.passwords import matches_hash
from stackd.ingress.traffic import TrafficMeter
from stackd.spec.routing.rules import Rules


@pytest.mark.parametrize(
    ("password", "hashed"),
    [
        (b"password", "$apr1$abcdefgh$FBwExRW4dCc8aL.OvjpIE1"),
        (b"a password of more than sixteen bytes", "$1$salt$RY4.nILMNGjQTWBp8XxRI1"),
        (b"password", "{SHA}W6ph5Mm5Pz8GgiULbPgzG37mj9g="),
    ],
)
def test_htpasswd_hash_matches_only_its_password(password: bytes, hashed: str) -> None:
    assert (matches_hash(password, hashed), matches_hash(password + b"x", hashed)) == (True, False)


def test_traffic_meter_counts_from_its_first_reading_of_an_haproxy_that_was_already_running() -> None:
    meter, names = TrafficMeter(), {"id": "a.test"}
    meter.record({"id": (2**32 - 1, 7)}, {("b0", "task.80"): (500,)}, names)
    assert meter.take() is None
    meter.record({"id": (1, 9)}, {("b0", "task.80"): (3,)}, names)
    report = meter.take()
    assert (report.routes, report.tasks, meter.take()) == ((("a.test", (2, 2)),), (("task", (3,)),), None)


def test_access_log_is_rotated_when_it_reaches_its_size_limit(tmp_path: Path) -> None:
    log = tmp_path / "access.log"
    log.write_text("12345")
    rotate_access_log(log, max_bytes=5)
    assert log.read_text() == "12345"
    rotate_access_log(log, max_bytes=4)
    assert (log.read_text(), (tmp_path / "access.log.1").read_text()) == ("", "12345")


def test_route_whose_rules_are_too_large_answers_503_instead_of_falling_through() -> None:
    large = IngressRoute(host="a.test", path="/x", service="web", port=80, rules=Rules(headers=(("A", "b" * MAX_RULES_BYTES),)))
    tables = plan_tables(NodeIngress(ports=(80, 443), sites=(large,)), {}, {}, (), has_lua=True)
    assert list(tables.maps[haproxy_config.RULE_MAP].values()) == ["status:503"]
    assert list(tables.failures.values()) == [[large]]


def test_route_is_served_uncompressed_with_a_warning_when_too_many_services_use_compression() -> None:
    numbers = range(haproxy_config.COMPRESSING_BACKENDS + 1)
    sites = tuple(
        IngressRoute(host=f"h{n}.test", path="/", service=f"s{n}", port=80, rules=Rules(compress=True)) for n in numbers
    )
    tables = plan_tables(NodeIngress(ports=(80, 443), sites=sites), {}, {}, (), has_lua=True)
    assert tables.maps[haproxy_config.ROUTE_MAP][f"{sites[-1].host}/"].startswith("b0|")
    assert list(tables.failures.values()) == [[sites[-1]]]


def test_default_port_of_an_image_is_its_lowest_tcp_port() -> None:
    assert (lowest_tcp_port(["53/udp", "9000/tcp", "8080", "x"]), lowest_tcp_port([])) == (8080, 0)


def test_argument_of_an_haproxy_command_may_have_exactly_the_limit_in_bytes() -> None:
    longest = "é" * (MAX_WORD_BYTES // 2)
    assert is_word(longest)
    assert not is_word(longest + "a")
