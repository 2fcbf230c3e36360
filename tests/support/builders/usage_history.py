"""Builders of the rows and frames of a node's history."""

from stackd.base.time import MINUTE
from stackd.usage_history.frames import Frame
from stackd.usage_history.marks import KeptEvent
from stackd.usage_history.rows import Kind, Series, Usage

HOUR_NUMBER = 500_000
START = 60 * HOUR_NUMBER
"""The minute at which the tests' histories begin, in January 2027."""

WEB = Series(Kind.USAGE, "shop", "shop_web")


def a_usage(minute, memory=100, cpu=5_000):
    """Return one minute of a single task."""
    return Usage(1, minute, minute, cpu, memory, 0, 0, cpu, memory, cpu, memory)


def a_frame(minute, memory=100, **more):
    return Frame(minute=minute, recorded=1, rows={WEB.key: a_usage(minute, memory)}, **more)


def an_event(minute, subject="shop_web.1", kind="task.failed", stack="shop"):
    return KeptEvent(at=minute * MINUTE, stack=stack, kind=kind, subject=subject, message=f"in minute {minute}")
