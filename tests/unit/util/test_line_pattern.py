"""Tests of users' regular expressions over lines."""

import re

import pytest

from stackd.base.errors import Refused
from stackd.util.line_pattern import LinePattern

LINES = [b"GET /a 200", b"", b"error: x", b"an Error", b"200", b"caf\xc3\xa9 \xff error error", b""]


@pytest.mark.parametrize(
    "pattern", ["error", "(?i)error", "^200", "200$", "^$", "", "x*", r"x\s+an", "[^a]+an", r"\Aerror", r"\b200\b", "café|/a"]
)
def test_batch_regex_search_finds_the_same_lines_as_searching_each_line_separately(pattern):
    expected = [index for index, line in enumerate(LINES) if re.search(pattern.encode(), line)]
    assert list(LinePattern(pattern).matching(LINES)) == expected
    assert list(LinePattern(pattern).matching([])) == []


def test_pattern_that_makes_backtracking_exponential_finishes():
    assert list(LinePattern("^(a+)+$").matching([b"a" * 100_000 + b"!", b"aa"])) == [1]


@pytest.mark.parametrize(
    ("pattern", "reason"),
    [
        ("(a", r"missing \): \(a$"),
        (r"(a)\1", "invalid escape"),
        ("*a", "no argument"),
        ("a" * 1001, "longer than"),
        (".{1000}" * 5, "too complex"),
        ("\udcff", "UTF-8"),
    ],
)
def test_invalid_pattern_is_refused_with_the_reason(pattern, reason):
    with pytest.raises(Refused) as caught:
        LinePattern(pattern)
    assert re.search(reason, caught.value.message)


COLOURED = [
    b"\x1b[1;31mERROR\x1b[0m payment declined\x1b[K",
    b"\x1b]8;;unfinished link",
    b"order 31\x07",
    b"\x1b]8;;https://example.org\x1b\\receipt\x1b]8;;\x1b\\ sent",
]


@pytest.mark.parametrize(
    ("pattern", "expected"),
    [("^ERROR payment", [0]), (r"\AERROR payment", [0]), ("declined$", [0]), ("31", [2]), ("^receipt sent$", [3])],
)
def test_lines_are_searched_as_a_terminal_shows_them(pattern, expected):
    assert list(LinePattern(pattern).matching(COLOURED)) == expected


@pytest.mark.parametrize("escape", ["\x1b", r"\x1b", r"\x1B", r"\x{1b}", r"\033"])
def test_pattern_that_names_the_escape_character_finds_a_colour(escape):
    assert list(LinePattern(escape + r"\[1;31m").matching(COLOURED)) == [0]


def test_search_for_the_text_of_an_escape_still_ignores_colours():
    assert list(LinePattern(re.escape(r"got \x1b")).matching([b"\x1b[1mgot\x1b[0m \\x1b"])) == [0]
