"""Decides whether a new version answers nearly all its visitors with 5xx, unlike the old one (design/releases). Pure."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.base.time import Instant
from stackd.manager.core.answer_counts import Answers
from stackd.manager.ingress.canary_verdict import MIN_REQUESTS

NEARLY_ALL = 0.9

HANDFUL = 10
"""Fewer requests than this say nothing about a version. An update waits from here on, and fails only from MIN_REQUESTS."""


def latest_answers(periods: Iterable[Answers], since: int) -> Answers:
    """Add up the newest periods from the time `since`, until they have MIN_REQUESTS. The result has the newest one's time."""
    recent = sorted((answers for answers in periods if answers.at >= since), reverse=True)
    total = Answers(recent[0].at if recent else Instant(0), 0, 0, 0)
    for answers in recent:
        total = total.plus(answers)
        if total.requests >= MIN_REQUESTS:
            break
    return total


def are_failing(answers: Answers) -> bool:
    return answers.requests >= HANDFUL and answers.failed >= NEARLY_ALL * answers.requests


def are_working(answers: Answers) -> bool:
    return answers.requests >= HANDFUL and 2 * answers.errors < answers.requests


def describe_answers(new: Answers, old: Answers) -> str:
    failed = f"the new version answered {min(new.failed, new.requests)} of its last {new.requests} requests with 5xx"
    return f"{failed}, compared with {old.errors} of {old.requests} for the old one"
