"""What `stackd explain` says of error codes."""

from __future__ import annotations

import json

import pytest

from tests.support.fakes.cli_runner import Stackd


@pytest.mark.parametrize("typed", ["spec.port.bad", "error[spec.port.bad]:", "spec.port.bad:"])
def test_a_code_is_explained_as_it_was_copied(stackd: Stackd, typed: str) -> None:
    assert stackd("explain", typed).out.splitlines() == [
        "spec.port.bad",
        "  when: a port is invalid, or two port ranges differ in length",
        "  what to do: write a mapping such as `8080:80`",
    ]


def test_the_beginning_of_a_code_shows_all_that_begin_so(stackd: Stackd) -> None:
    codes = [one["code"] for one in json.loads(stackd("explain", "spec.port", "-o", "json").out)["items"]]
    assert "spec.port.bad" in codes
    assert all(code.startswith("spec.port.") for code in codes)
    assert len(json.loads(stackd("explain", "-o", "json").out)["items"]) > len(codes)


def test_a_mistyped_code_leads_to_the_right_one(stackd: Stackd) -> None:
    ended = stackd("explain", "spec.pot.bad")
    assert ended.code == 1
    assert 'did you mean "spec.port.bad"?' in ended.err
