"""Tests of the error message for a commit that fails signature verification."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.git.command import SilentGitFailure
from stackd.gitops.git.signatures import UNSIGNED, unsigned_problem


@pytest.mark.parametrize(
    ("kind", "said", "why"),
    [
        (SilentGitFailure, "git verify-commit: exit status 1", "it has no signature"),
        (StackdError, "git verify-commit: bad signature", "git verify-commit: bad signature"),
    ],
)
def test_unsigned_commit_message_includes_the_reason_from_git(kind: type, said: str, why: str) -> None:
    problem = unsigned_problem("8c0d2e1f9a7b4c5d", kind("source.git.failed", said))
    assert (problem.code, problem.message) == (UNSIGNED, f"commit 8c0d2e1f9a7b is not signed by an allowed signer: {why}")
