"""QR codes of links, as other programs make them."""

from __future__ import annotations

import hashlib

import pytest

from stackd.cli.render.qrcode import LONGEST, code_of, in_terminal

CODE = """\
#######..#...#....#######
#.....#.##.######.#.....#
#.###.#..###..###.#.###.#
#.###.#.##.#.#.#..#.###.#
#.###.#...#.#...#.#.###.#
#.....#.#.#..#.#..#.....#
#######.#.#.#.#.#.#######
............#.###........
#####.#####.###..#.#.#.#.
.#...#.###......#......#.
...#..####.###.#.#.#.#.##
.###.....###...#........#
###.####.#.#...####.#.###
#####.....#.##..#..#.#.#.
#.#.####.##..#########.##
#...##.##...##.######...#
#....##.#...#.#.#####.#..
........#.#....##...##...
#######.#..##...#.#.#.###
#.....#...##..#.#...##..#
#.###.#.##.#...######.###
#.###.#.#.#.###..##.#####
#.###.#.#....###.#...##.#
#.....#.#.#.##.##..###..#
#######.###.#.#...#######
"""


def test_a_code_is_the_one_that_other_programs_make() -> None:
    assert "\n".join("".join(".#"[dark] for dark in row) for row in code_of("https://a.example/#b")) == CODE.strip()


@pytest.mark.parametrize(
    ("text", "size", "digest"),
    [("https://stackd.example.com/#abcdefghijklmnopqrstuvwxyz012345", 33, "7caae975663ecc8f")],
)
def test_a_longer_link_takes_a_larger_one(text: str, size: int, digest: str) -> None:
    code = code_of(text)
    assert len(code) == size
    assert hashlib.sha256(repr(code).encode()).hexdigest()[:16] == digest


def test_a_terminal_shows_two_rows_in_a_line_and_nothing_of_what_is_too_long() -> None:
    lines = in_terminal("a").splitlines()
    assert len(lines) == 13
    assert all(line.startswith("\033[30;107m  ") for line in lines)
    assert in_terminal("a" * LONGEST)
    assert in_terminal("a" * (LONGEST + 1)) == ""
