"""Tests of rendering QR codes in the terminal."""

from __future__ import annotations

import segno

from stackd.cli.render.qrcode import format_qr_code

URL = "https://stackd.example.com/#abcdefghijklmnopqrstuvwxyz012345"


def test_qr_code_is_dark_on_light_with_two_module_rows_per_line() -> None:
    rows: list[list[bool]] = []
    for line in format_qr_code(URL).splitlines():
        assert line.startswith("\033[97;40m")
        assert line.endswith("\033[0m")
        cells = line.removeprefix("\033[97;40m").removesuffix("\033[0m")
        rows += [[cell not in "▀█" for cell in cells], [cell not in "▄█" for cell in cells]]
    expected = [list(map(bool, row)) for row in segno.make_qr(URL, error="L").matrix_iter(border=2)]
    assert rows[:-1] == expected  # the height is odd, so the last half line is unused


def test_qr_code_is_omitted_for_text_that_is_too_long() -> None:
    assert format_qr_code("a" * 271)
    assert format_qr_code("a" * 272) == ""
    assert format_qr_code("a" * 10_000) == ""
