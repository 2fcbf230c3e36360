"""Tests of when deploy windows open in their time zone."""

from __future__ import annotations

from datetime import datetime, time
from zoneinfo import ZoneInfo

import pytest

from stackd.base.time import SECOND, Instant
from stackd.gitops.settings.windows import DeployWindow, next_opening, parse_days

BERLIN = ZoneInfo("Europe/Berlin")


def at(text: str) -> Instant:
    return Instant(round(datetime.fromisoformat(text).replace(tzinfo=BERLIN).timestamp()) * SECOND)


def a_window(days: str, start: str, end: str) -> DeployWindow:
    return DeployWindow(parse_days(days), time.fromisoformat(start), time.fromisoformat(end), BERLIN)


@pytest.mark.parametrize(
    ("now", "opens"),
    [
        ("2026-12-23 21:59", "2026-12-23 22:00"),  # a Wednesday
        ("2026-12-23 22:00", "2026-12-23 22:00"),
        ("2026-12-24 05:59", "2026-12-24 05:59"),
        ("2026-12-24 06:00", "2026-12-24 22:00"),
        ("2026-12-26 05:00", "2026-12-26 05:00"),  # a Saturday, but the window opened on Friday
        ("2026-12-26 22:30", "2026-12-28 22:00"),
    ],
)
def test_overnight_deploy_window_belongs_to_the_day_it_opens(now: str, opens: str) -> None:
    assert next_opening([a_window("mon-fri", "22:00", "06:00")], at(now)) == at(opens)


def test_next_opening_is_the_earliest_of_several_deploy_windows() -> None:
    windows = [a_window("sun", "10:00", "12:00"), a_window("thu", "04:00", "05:00")]
    assert next_opening(windows, at("2026-12-23 12:00")) == at("2026-12-24 04:00")
    assert next_opening(windows, at("2026-12-27 12:00")) == at("2026-12-31 04:00")
    assert next_opening([], at("2026-12-23 12:00")) == at("2026-12-23 12:00")


def test_single_day_deploy_window_reopens_after_a_week() -> None:
    assert next_opening([a_window("wed", "10:00", "11:00")], at("2026-12-23 11:00")) == at("2026-12-30 10:00")


def test_deploy_window_follows_daylight_saving_changes() -> None:
    window = [a_window("", "04:00", "05:00")]
    day = 24 * 3600 * SECOND
    assert at("2027-03-28 04:00") - at("2027-03-27 04:00") == day - 3600 * SECOND
    assert next_opening(window, at("2027-03-27 05:00")) == at("2027-03-28 04:00")
    assert next_opening(window, at("2027-10-30 05:00")) == at("2027-10-31 04:00")


@pytest.mark.parametrize(
    ("text", "days"),
    [("", {0, 1, 2, 3, 4, 5, 6}), ("mon-fri", {0, 1, 2, 3, 4}), ("fri-mon", {4, 5, 6, 0}), ("sat, sun", {5, 6}), ("tue", {1})],
)
def test_deploy_window_days_accept_names_and_ranges(text: str, days: set[int]) -> None:
    assert parse_days(text) == days
