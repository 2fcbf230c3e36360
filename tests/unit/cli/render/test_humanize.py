"""Tests of human-readable durations, sizes, counts and tables."""

from __future__ import annotations

import pytest

from stackd.base.formatting import format_binary_size, format_short_duration
from stackd.cli.render.formats import table, truncate, truncate_middle
from stackd.cli.render.humanize import ago, count, human_duration, ports
from tests.support.fakes.cli_runner import NOW
from tests.support.fakes.control_service import a_port


@pytest.mark.parametrize(
    ("seconds", "words"),
    [
        (0.4, "Less than a second"),
        (1, "1 second"),
        (59, "59 seconds"),
        (60, "About a minute"),
        (119, "About a minute"),
        (120, "2 minutes"),
        (46 * 60, "46 minutes"),
        (3600, "About an hour"),
        (5400, "2 hours"),
        (47 * 3600, "47 hours"),
        (48 * 3600, "2 days"),
        (14 * 86400, "2 weeks"),
        (60 * 86400, "2 months"),
        (800 * 86400, "2 years"),
    ],
)
def test_durations_are_formatted_like_docker(seconds: float, words: str) -> None:
    assert human_duration(seconds) == words


def test_relative_time_format_treats_a_future_timestamp_as_now() -> None:
    assert ago("2026-05-01T12:00:03.000Z", NOW) == "less than a second ago"
    assert ago(None, NOW) == ""


@pytest.mark.parametrize(("seconds", "words"), [(0.42, "0.4s"), (12.3, "12s"), (59.7, "1m0s"), (100, "1m40s"), (7500, "2h5m")])
def test_short_duration_format_is_compact(seconds: float, words: str) -> None:
    assert format_short_duration(seconds) == words


@pytest.mark.parametrize(
    ("size", "words"), [(0, ""), (512, "512B"), (64 * 1024**2, "64MiB"), (8350000000, "7.777GiB"), (2 * 1024**4, "2TiB")]
)
def test_binary_size_formats_byte_counts(size: int, words: str) -> None:
    assert format_binary_size(size) == words


def test_count_pluralizes_its_noun() -> None:
    assert [count(number, "error") for number in (0, 1, 2)] == ["no errors", "1 error", "2 errors"]


def test_ports_are_formatted_like_docker() -> None:
    assert ports([a_port(), a_port(9000, 90)]) == "*:8080->80/tcp, *:9000->90/tcp"


def test_table_lines_have_no_trailing_whitespace() -> None:
    assert table(("A", "LONG"), [("value", ""), ("", "x")]) == "A       LONG\nvalue\n        x"


def test_truncated_text_ends_with_an_ellipsis() -> None:
    assert truncate("one\n two three", 9) == "one two …"
    assert truncate("one two", 7) == "one two"


def test_long_error_is_truncated_in_the_middle() -> None:
    text = f"driver failed programming external connectivity {'x' * 90} address already in use"
    cut = truncate_middle(text, 60)
    assert len(cut) == 60
    assert cut.startswith("driver failed progra…")
    assert cut.endswith("address already in use")
    assert truncate_middle("a\n b", 60) == "a b"
