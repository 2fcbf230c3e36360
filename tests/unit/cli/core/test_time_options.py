"""The times of `--since` and `--until`."""

from datetime import datetime

import click
import pytest

from stackd.base.time import SECOND
from stackd.cli.core.time_options import SINCE, time_range


def at(text):
    return round(datetime.fromisoformat(f"2026-05-{text}Z").timestamp()) * SECOND if text else 0


@pytest.mark.parametrize(
    ("since", "until", "begin", "end"),
    [
        ("12:33", None, "10T12:33", ""),
        ("9:05:30", None, "10T09:05:30", ""),
        ("13:00", None, "09T13:00", ""),
        ("14:33+02:00", None, "10T12:33", ""),
        (None, "12:33", "", "10T12:33"),
        ("12:33", "12:50", "10T12:33", "10T12:50"),
        ("23:50", "00:10", "09T23:50", "10T00:10"),
        ("2026-05-01T08:00", "09:00", "01T08:00", "01T09:00"),
        ("08:00", "2026-05-01T09:00", "01T08:00", "01T09:00"),
        ("1h", "10m", "10T11:40", "10T12:30"),
    ],
)
def test_a_time_of_day_is_the_nearest_that_gives_a_range(since, until, begin, end):
    given = (SINCE.convert(text, None, None) if text else None for text in (since, until))
    assert time_range(*given, at("10T12:40")) == (at(begin), at(end))


@pytest.mark.parametrize("text", ["25:00", "12:61", "12:33pm"])
def test_an_impossible_time_of_day_is_refused(text):
    with pytest.raises(click.BadParameter, match="not a time of day"):
        SINCE.convert(text, None, None)
