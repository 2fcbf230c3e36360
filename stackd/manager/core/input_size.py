"""Measures inputs, so that they can be split or batched into log entries of a limited size."""

from __future__ import annotations

from itertools import accumulate

from stackd.base.records import encode
from stackd.engine.admit.inputs import DeployRevision, Input


def encoded_size(given: Input, limit: int) -> int:
    """Return the size of an input in bytes if that is at most `limit`, and otherwise some larger number. A deployment of
    thousands of stacks is then not encoded to the end.
    """
    totals = accumulate(len(encode(stack)) for stack in given.stacks) if isinstance(given, DeployRevision) else ()
    return next((total for total in totals if total > limit), 0) or len(encode(given))
