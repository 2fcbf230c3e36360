"""Tests of `stackd explain`."""

from __future__ import annotations

import json

import pytest

from tests.support.fakes.cli_runner import CliRunner


@pytest.mark.parametrize("typed", ["spec.port.bad", "error[spec.port.bad]:", "spec.port.bad:"])
def test_explain_accepts_a_code_copied_from_an_error_message(stackd: CliRunner, typed: str) -> None:
    assert stackd("explain", typed).out.splitlines() == [
        "spec.port.bad",
        "  when: a port is invalid, or two port ranges differ in length",
        "  what to do: write a mapping such as `8080:80`",
    ]


def test_explain_lists_all_codes_with_a_given_prefix(stackd: CliRunner) -> None:
    codes = [one["code"] for one in json.loads(stackd("explain", "spec.port", "-o", "json").out)["items"]]
    assert "spec.port.bad" in codes
    assert all(code.startswith("spec.port.") for code in codes)
    assert len(json.loads(stackd("explain", "-o", "json").out)["items"]) > len(codes)


def test_explain_suggests_a_correction_for_a_misspelled_code(stackd: CliRunner) -> None:
    ended = stackd("explain", "spec.pot.bad")
    assert ended.code == 1
    assert 'did you mean "spec.port.bad"?' in ended.err
