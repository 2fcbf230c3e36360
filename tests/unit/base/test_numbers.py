"""Tests of parsing whole numbers in untrusted text."""

from __future__ import annotations

import pytest

from stackd.base.numbers import whole_number


@pytest.mark.parametrize("text", ["", "0", "81", "-1", "+1", " 1", "1_0", "1.0", "²", pytest.param("8" * 4301, id="long")])
def test_whole_number_returns_none_for_non_digit_text_or_a_value_out_of_range(text: str) -> None:
    assert whole_number(text, 1, 80) is None


@pytest.mark.parametrize("text", ["80", "0080", "٨٠"])
def test_whole_number_reads_decimal_digits(text: str) -> None:
    assert whole_number(text, 1, 80) == 80
