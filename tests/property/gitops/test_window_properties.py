"""Property tests of deploy windows at arbitrary times and in several time zones, including daylight saving changes."""

from __future__ import annotations

from datetime import UTC, datetime, time
from zoneinfo import ZoneInfo

from hypothesis import given
from hypothesis import strategies as st

from stackd.base.time import DAY, MINUTE, SECOND, Instant
from stackd.gitops.settings.windows import DeployWindow, next_opening

ZONES = ("UTC", "Europe/Berlin", "America/New_York", "Asia/Kathmandu", "Australia/Lord_Howe", "Pacific/Apia")

clocks = st.times(max_value=time(23, 59)).map(lambda found: found.replace(second=0, microsecond=0))
windows = st.builds(
    DeployWindow, st.frozensets(st.integers(0, 6), min_size=1), clocks, clocks, st.sampled_from(ZONES).map(ZoneInfo)
)
moments = st.integers(1_735_689_600, 1_861_920_000).map(lambda second: Instant(second // 60 * 60 * SECOND))


@given(st.lists(windows, min_size=1, max_size=3), moments)
def test_computed_next_deploy_time_is_the_earliest_moment_inside_a_deploy_window(
    found: list[DeployWindow], now: Instant
) -> None:
    opens = next_opening(found, now)
    assert opens is not None
    assert now <= opens <= now + 8 * DAY
    assert next_opening(found, opens) == opens
    if opens > now:
        between = Instant(max(now, opens - MINUTE))
        assert next_opening(found, between) == opens


@given(windows, moments)
def test_deploy_window_is_open_exactly_during_its_local_hours(window: DeployWindow, now: Instant) -> None:
    here = datetime.fromtimestamp(now / SECOND, UTC).astimezone(window.zone)
    if any(here.replace(hour=hour).utcoffset() != here.utcoffset() for hour in (0, 23)):
        return  # a daylight saving change falls on this day
    clock, day = here.time(), here.weekday()
    if window.start < window.end:
        is_open = day in window.days and window.start <= clock < window.end
    else:
        began_today = day in window.days and clock >= window.start
        is_open = began_today or ((day - 1) % 7 in window.days and clock < window.end)
    assert (next_opening([window], now) == now) == is_open
