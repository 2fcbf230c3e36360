"""Divides the period of a query into steps. Pure. Times are minutes since the epoch."""

from __future__ import annotations

from typing import Self

from stackd.base.records import Record
from stackd.usage_history.retention import RESOLUTIONS

MAX_INTERVALS = 750
"""The most stored intervals that a query reads, unless it wants more points. That is a month of hours."""

_ROUND_STEPS = (1, 2, 5, 10, 20, 30, 60, 120, 180, 360, 720, 1440)


class Period(Record):
    """The time from `start` up to `end`, which are multiples of the `resolution` at which it is read.

    Steps begin at multiples of `step`, so that a plot keeps its points when it is refreshed. With 0, there is only one.
    """

    start: int
    end: int
    resolution: int
    step: int

    @classmethod
    def covering(cls, start: int, end: int, points: int, finest: int = 1) -> Self:
        """Return a period that includes the given one, in about `points` steps or fewer, and no finer than `finest`."""
        length = end - start
        fitting = (one for one in RESOLUTIONS if one >= finest and length <= one * max(MAX_INTERVALS, points))
        resolution = next(fitting, RESOLUTIONS[-1])
        steps = (one for one in _ROUND_STEPS if one % resolution == 0 and length <= one * points + 1)
        step = next(steps, _round_up(-(-length // points), _ROUND_STEPS[-1])) if points else 0
        return cls(start=start - start % resolution, end=_round_up(end, resolution), resolution=resolution, step=step)

    @property
    def hours(self) -> range:
        return range(self.start // 60, _round_up(self.end, 60) // 60)

    def step_of(self, minute: int) -> int:
        """Return the beginning of the step that a minute is in."""
        return max(self.start, minute - minute % self.step) if self.step else self.start


def _round_up(value: int, multiple: int) -> int:
    return -(-value // multiple) * multiple
