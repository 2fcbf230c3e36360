"""Decides whether a canary has passed or failed, by comparing its HTTP error rate with that of the old tasks (design/releases).
Pure.
"""

from __future__ import annotations

import math

from stackd.engine.state.values.canary import CanaryVerdict
from stackd.manager.core.canary_counts import CanaryTraffic, Comparison

MIN_ERRORS = 3
MIN_RATE_DIFFERENCE = 0.01
MAX_CHANCE = 1e-3
"""A canary is worse if it has MIN_ERRORS, its error rate exceeds that of the old tasks by MIN_RATE_DIFFERENCE, and an equally
good version would get so many of the errors with a probability below MAX_CHANCE.
"""

MAX_RECENT_CHANCE = 1e-7
"""The same limit for the latest period alone. It is lower, because a canary that waits for a day has thousands of periods."""

MIN_REQUESTS = 20
"""Number of requests that the canary and the old tasks must each have answered for the canary to pass."""


def judge(traffic: CanaryTraffic, *, old_tasks: int, is_due: bool) -> tuple[CanaryVerdict, str] | None:
    """Return whether a canary has passed, has failed or can't be judged, with an explanation. Until its observation period has
    ended (`is_due`), return None unless it has failed.
    """
    for counts, chance, period in ((traffic.total, MAX_CHANCE, ""), (traffic.recent, MAX_RECENT_CHANCE, "the last ")):
        if is_worse(counts, chance):
            new, old = counts
            failed = f"its canary answered {new.errors} of {period}{new.requests} requests with 5xx"
            return CanaryVerdict.FAILED, f"{failed}, compared with {old.errors} of {old.requests} for the old tasks"
    if not is_due:
        return None
    new, old = traffic.total
    if not new.requests and traffic.missed >= MIN_REQUESTS * max(old_tasks, 1):
        silent = f"its canary answered no request, while the old tasks answered {traffic.missed}"
        return CanaryVerdict.FAILED, f"{silent}; check that the new version listens on the route's port"
    if new.requests < MIN_REQUESTS:
        errors = f", of which {new.errors} failed" if new.errors else ""
        return CanaryVerdict.UNJUDGED, f"{new.requests} request{'' if new.requests == 1 else 's'}{errors}"
    if old.requests < MIN_REQUESTS:
        return CanaryVerdict.UNJUDGED, f"too few requests to the old tasks ({describe_counts(traffic.total)})"
    if 2 * new.errors > new.requests:
        return CanaryVerdict.UNJUDGED, f"the old tasks fail too ({describe_counts(traffic.total)})"
    return CanaryVerdict.PASSED, describe_counts(traffic.total)


def describe_counts(counts: Comparison) -> str:
    new, old = counts
    return f"new: {new.errors} of {new.requests} requests failed, old: {old.errors} of {old.requests}"


def is_worse(counts: Comparison, max_chance: float = MAX_CHANCE) -> bool:
    """Return True if the canary has clearly more errors than the old tasks."""
    new, old = counts
    if new.errors < MIN_ERRORS or not old.requests:
        return False
    if new.errors / new.requests < old.errors / old.requests + MIN_RATE_DIFFERENCE:
        return False
    return _binomial_tail(new.errors, new.errors + old.errors, new.requests / (new.requests + old.requests)) < max_chance


def _binomial_tail(least: int, trials: int, share: float) -> float:
    """Return the probability of at least `least` hits in `trials` with the probability `share` each. `least` must be above the
    mean, so that the terms fall.
    """
    ways = math.lgamma(trials + 1) - math.lgamma(least + 1) - math.lgamma(trials - least + 1)
    total = term = math.exp(ways + least * math.log(share) + (trials - least) * math.log1p(-share))
    for hits in range(least, trials):
        term *= (trials - hits) / (hits + 1) * share / (1 - share)
        total += term
        if term <= total * 1e-9:
            break
    return total
