"""What is said of a commit whose signature git doesn't confirm."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.signatures import UNSIGNED, unsigned


@pytest.mark.parametrize(
    ("said", "why"),
    [
        ("git verify-commit: exit status 1", "it has no signature"),
        ("git verify-commit: bad signature", "git verify-commit: bad signature"),
    ],
)
def test_the_reason_is_gits_own_if_it_has_one(said: str, why: str) -> None:
    problem = unsigned("8c0d2e1f9a7b4c5d", StackdError("source.git.failed", said))
    assert (problem.code, problem.message) == (UNSIGNED, f"commit 8c0d2e1f9a7b isn't signed by anybody who may: {why}")
