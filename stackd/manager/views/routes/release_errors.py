"""The warning about a release that has converged, although its routes began to answer with 5xx. Pure."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from typing import NamedTuple

from stackd.api.control.revisions import rollback_step
from stackd.api.views import ProblemView, rfc3339
from stackd.base.time import SECOND, Instant
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.values import RevisionState
from stackd.engine.state.view import View
from stackd.ingress.traffic import STATUS_CLASSES, Counts
from stackd.manager.core.ingress_activity import HISTORY_NS, IngressActivity, Sample, Series, total_of
from stackd.manager.ingress.resolved_route import ResolvedRoute
from stackd.manager.views.needed_outages import needed_stack_down
from stackd.manager.views.remedies import stack_rollback_command
from stackd.manager.views.routes.recovery import STREAK, has_recovered

RELEASE_ERRORS = "release-errors"

MIN_ERRORS = 3
MIN_RISE = 0.1
"""The least number of recent errors, and the least rise of their share, that are worth a warning."""

ENOUGH_RESPONSES = 10

REPORT_DELAY_NS = 15 * SECOND
"""Errors that are first reported later than this after a release aren't blamed on it."""


class _Responses(NamedTuple):
    total: int
    errors: int

    @classmethod
    def of(cls, counts: Counts) -> _Responses:
        by_class = dict(zip(STATUS_CLASSES, counts, strict=False))
        return cls(sum(by_class.values()), by_class.get("5xx", 0))


def release_error_problems(
    view: View, now: Instant, routes: Iterable[ResolvedRoute], activity: IngressActivity
) -> Iterator[ProblemView]:
    """Yield a warning for each service with a route that its stack's latest release has made worse."""
    warned = set()
    for route in routes:
        service = route.service
        release = current_release(view, service.stack)
        if release is None or service.id in warned or not _is_recent_update(release, now):
            continue
        why = _describe_rise(activity.routes[route.name], release)
        if why and not needed_stack_down(view, service.stack):
            warned.add(service.id)
            yield ProblemView(
                level="know",
                kind=RELEASE_ERRORS,
                subject=route.name,
                stack=service.stack,
                since=rfc3339(release.finished_at),
                what=f"{route.name} answers with server errors since release {release.number} of {service.stack}",
                why=why,
                next=rollback_step(stack_rollback_command(view, service.stack)),
                other_steps=(
                    f"run `stackd logs {service.stack}` to see the errors",
                    "to make such a release fail, set `x-stackd.ready` to a path that shows the error",
                ),
                expected=True,  # lasting errors have an alert of their own
            )


def _is_recent_update(release: Release, now: Instant) -> bool:
    is_update = release.number > 1 and not release.restores
    return is_update and release.state is RevisionState.CONVERGED and now - release.finished_at < HISTORY_NS


def _describe_rise(series: Series, release: Release) -> str:
    """Compare a route's latest responses with those before a release. Return "" unless it has turned good ones into errors."""
    if has_recovered(series, answers=STREAK):  # it also warns if only some requests fail
        return ""
    since = [sample for sample in series.samples if sample.at >= release.created_at]
    if not any(_Responses.of(sample.counts).errors for sample in since if sample.at <= release.finished_at + REPORT_DELAY_NS):
        return ""
    before = _baseline(series, release)
    after = _latest(since)
    if 2 * before.errors >= before.total or after.errors < MIN_ERRORS:
        return ""
    if after.errors / after.total < before.errors / before.total + MIN_RISE:
        return ""
    return f"{after.errors} of the last {after.total} responses were 5xx, and {before.errors} of {before.total} before"


def _baseline(series: Series, release: Release) -> _Responses:
    """Count the last responses before a release or, if none are kept, the first ones during it."""
    earlier = [sample for sample in series.samples if sample.at < release.created_at]
    return _latest(earlier or [series.samples[0]])


def _latest(samples: Sequence[Sample]) -> _Responses:
    counts: Counts = ()
    for sample in reversed(samples):
        counts = total_of((counts, sample.counts))
        if _Responses.of(counts).total >= ENOUGH_RESPONSES:
            break
    return _Responses.of(counts)
