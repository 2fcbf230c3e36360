"""The cluster's setting for the logs of removed tasks."""

from __future__ import annotations

from stackd.base.records import Record
from stackd.base.time import DAY, Duration

MIN_BYTES, MAX_BYTES = 1 << 20, 1 << 40
MAX_AGE = Duration(3650 * DAY)


class LogRetention(Record):
    """The retention settings for the logs of removed tasks: how long a node keeps them (0: not at all), and how much disk space
    they may use in total.
    """

    age_ns: Duration = Duration(7 * DAY)
    max_bytes: int = 1 << 30
