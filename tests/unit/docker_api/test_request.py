"""Tests of Docker API filters, object lookup and time formatting."""

from __future__ import annotations

import pytest

from stackd.base.time import Instant
from stackd.docker_api.fields import format_time
from stackd.docker_api.filters import Filters, PruneFilters, has_label
from stackd.docker_api.request import DockerApiRequest, find_one
from stackd.http.messages import HttpError


def request_with(filters: str) -> DockerApiRequest:
    return DockerApiRequest(path=("services",), query={"filters": filters})


def found(word: str) -> str:
    return find_one(("abc1=web", "abc2=db", "web=abc3"), word, "service", lambda one: one[:4].strip("="), lambda one: one[5:])


@pytest.mark.parametrize("text", ['{"name":{"web":true}}', '{"name":{"web":false}}', '{"name":["web"]}'])
def test_filters_accept_both_the_set_and_the_list_encoding(text: str) -> None:
    assert Filters(request_with(text), "name").values("name") == ["web"]


def test_filter_matches_if_any_of_its_values_matches() -> None:
    filters = Filters(request_with('{"name":["web","db"]}'), "name", "id")
    assert [name for name in ("web", "db", "cache") if filters.matches("name", name.startswith)] == ["web", "db"]
    assert filters.matches("id", lambda _: False)


@pytest.mark.parametrize("text", ["{", "[]", '{"name":"web"}', '{"bogus":["web"]}', '{"name":{"web":1}}'])
def test_malformed_or_unknown_filters_are_rejected(text: str) -> None:
    with pytest.raises(HttpError) as refused:
        Filters(request_with(text), "name")
    assert refused.value.status == 400


def test_object_lookup_matches_an_exact_id_or_name() -> None:
    assert found("abc1") == "abc1=web"
    assert found("db") == "abc2=db"


@pytest.mark.parametrize(("word", "status"), [("abc", 400), ("x", 404), ("", 404)])
def test_object_lookup_rejects_ambiguous_and_unknown_references(word: str, status: int) -> None:
    with pytest.raises(HttpError) as refused:
        found(word)
    assert refused.value.status == status


def test_times_are_formatted_like_gos_rfc3339_nano() -> None:
    assert format_time(Instant(0)) == "0001-01-01T00:00:00Z"
    assert format_time(Instant(1_767_225_600_000_000_000)) == "2026-01-01T00:00:00Z"
    assert format_time(Instant(1_767_225_600_012_300_000)) == "2026-01-01T00:00:00.0123Z"


@pytest.mark.parametrize(("wanted", "fits"), [("a", True), ("a=1", True), ("a=2", False), ("b", False)])
def test_has_label_matches_by_key_or_by_key_and_value(wanted: str, fits: bool) -> None:
    assert has_label({"a": "1"}, wanted) is fits


def test_label_filter_requires_all_its_labels() -> None:
    filters = Filters(request_with('{"label":["env=test","app"]}'), "label")
    for matches in (filters.matches_labels, filters.matches_swarm_labels):
        assert matches({"env": "test", "app": "shop"})
        assert not matches({"env": "prod", "app": "shop"})
        assert not matches({"env": "test"})


@pytest.mark.parametrize(("value", "fits"), [("ron", True), ("^front$", True), ("^ron", False), ("a|f.*t", True), ("[", False)])
def test_name_filter_of_networks_is_a_regular_expression(value: str, fits: bool) -> None:
    assert Filters(request_with(f'{{"name":["{value}"]}}'), "name").matches_pattern("name", "front") is fits


@pytest.mark.parametrize("value", ["(a|a)*b", ".*.*.*.*b", "(a|a)(a|a)(a|a)(a|a)b"])
def test_regular_expression_that_could_backtrack_for_long_is_rejected(value: str) -> None:
    with pytest.raises(HttpError, match="too complex"):
        Filters(request_with(f'{{"name":["{value}"]}}'), "name").matches_pattern("name", "a" * 60)


@pytest.mark.parametrize(
    ("text", "selected"),
    [
        ('{"label":["a","b"]}', False),
        ('{"label!":["a"]}', False),
        ('{"label!":["a","b"]}', True),
        ('{"until":["0"]}', False),
        ('{"until":["30s"]}', True),
        ('{"until":["2m"]}', False),
        ('{"until":["1970-01-01T00:01:00Z"]}', True),
    ],
)
def test_prune_filters_select_by_all_labels_and_by_age(text: str, selected: bool) -> None:
    filters = PruneFilters(request_with(text), now=Instant(100 * 10**9))
    assert filters.selects({"a": "1"}, created_at=Instant(50 * 10**9)) is selected
