"""Tests of the CLI's polling loop."""

from __future__ import annotations

import math

from stackd.cli.wait.poll import poll_until


def test_poll_until_returns_the_first_true_result() -> None:
    results = iter([None, "", "ready", "unused"])
    assert poll_until(lambda: next(results), math.inf, 0) == "ready"


def test_poll_until_checks_once_and_returns_none_if_the_timeout_is_zero() -> None:
    results = [False, False]
    assert poll_until(results.pop, 0, 0) is None
    assert len(results) == 1
