"""The stacks that need a candidate for promotion, and beside which it must run in the upstream (design/sources). No I/O."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.base.time import MINUTE, SECOND, Duration
from stackd.engine.state.model.promotion_candidates import Candidate
from stackd.engine.state.releases.stack_needs import all_dependent_stacks
from stackd.engine.state.view import View
from stackd.spec.stack import Healthcheck

LEVEL = 14
"""The feature level from which a candidate can record the users that were broken before it."""

MAX_DETECTION_TIME = Duration(5 * MINUTE)
"""Longest time that the health checks of users add to a promotion."""

_DEFAULT_INTERVAL = 30 * SECOND
_DEFAULT_RETRIES = 3
"""Docker's values for a health check that sets none."""


def working_users(view: View, stack: str) -> list[str]:
    """Return the stacks that need a stack, apart from those that have never worked and so can show nothing."""
    if not view.supports(LEVEL):
        return []
    return [name for name in all_dependent_stacks(view, stack) if any(row.has_worked for row in view.stored_releases(name))]


def judged_users(view: View, row: Candidate, suffix: str) -> list[str]:
    """Return the users that decide about a candidate's unpromoted change. `suffix` is the upstream's."""
    if not row.group:
        return []
    return [name for name in working_users(view, row.stack + suffix) if name not in row.broken_users]


def detection_time(view: View, users: Iterable[str]) -> Duration:
    """Return how long the health checks in the files of `users` take to report a failure."""
    specs = (view.specs.get(service.spec) for name in users for service in view.services_of_stack(name) if service.stop is None)
    checks = (row.spec.container.healthcheck for row in specs if row is not None)
    return Duration(min(MAX_DETECTION_TIME, max(map(_time_to_fail, filter(None, checks)), default=0)))


def _time_to_fail(check: Healthcheck) -> int:
    if check.test == ("NONE",):
        return 0
    return (check.interval_ns or _DEFAULT_INTERVAL) * ((check.retries or _DEFAULT_RETRIES) + 1)
