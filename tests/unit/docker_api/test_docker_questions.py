"""What clients ask for: filters, words that name something, and times."""

from __future__ import annotations

import pytest

from stackd.base.time import Instant
from stackd.docker_api.fields import has_label, time_text
from stackd.docker_api.request import Asked, Filters, the_one
from stackd.http.messages import HttpError


def asked(filters: str) -> Asked:
    return Asked(path=("services",), query={"filters": filters})


def found(word: str) -> str:
    return the_one(("abc1=web", "abc2=db", "web=abc3"), word, "service", lambda one: one[:4].strip("="), lambda one: one[5:])


@pytest.mark.parametrize("text", ['{"name":{"web":true,"db":false}}', '{"name":["web"]}'])
def test_filters_come_as_sets_and_as_lists(text: str) -> None:
    assert Filters(asked(text), "name").values("name") == ["web"]


def test_one_value_of_each_filter_has_to_fit() -> None:
    filters = Filters(asked('{"name":["web","db"]}'), "name", "id")
    assert [name for name in ("web", "db", "cache") if filters.fit("name", name.startswith)] == ["web", "db"]
    assert filters.fit("id", lambda _: False)


@pytest.mark.parametrize("text", ["{", "[]", '{"name":"web"}', '{"bogus":["web"]}', '{"name":{"web":1}}'])
def test_filters_that_make_no_sense_are_refused(text: str) -> None:
    with pytest.raises(HttpError) as refused:
        Filters(asked(text), "name")
    assert refused.value.status == 400


def test_an_id_goes_before_a_name_and_a_name_before_the_beginning_of_an_id() -> None:
    assert found("abc1") == "abc1=web"
    assert found("db") == "abc2=db"


@pytest.mark.parametrize(("word", "status"), [("abc", 400), ("x", 404), ("", 404)])
def test_a_word_that_names_nothing_or_several_is_refused(word: str, status: int) -> None:
    with pytest.raises(HttpError) as refused:
        found(word)
    assert refused.value.status == status


def test_times_are_written_as_go_does() -> None:
    assert time_text(Instant(0)) == "0001-01-01T00:00:00Z"
    assert time_text(Instant(1_767_225_600_000_000_000)) == "2026-01-01T00:00:00Z"
    assert time_text(Instant(1_767_225_600_012_300_000)) == "2026-01-01T00:00:00.0123Z"


@pytest.mark.parametrize(("wanted", "fits"), [("a", True), ("a=1", True), ("a=2", False), ("b", False)])
def test_labels_are_found_by_name_and_by_value(wanted: str, fits: bool) -> None:
    assert has_label({"a": "1"}, wanted) is fits
