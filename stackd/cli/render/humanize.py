"""Human-readable durations, counts and ports, in Docker's style. The current time is passed as an argument."""

from __future__ import annotations

from collections.abc import Iterable
from datetime import datetime
from typing import TYPE_CHECKING

from stackd.base.time import SECOND, Instant

if TYPE_CHECKING:  # `validate` needs no views
    from stackd.api.views import PortView, ServiceView

SHORT_ID = 12
_MINUTE = 60
_HOUR = 60 * _MINUTE
_DAY = 24 * _HOUR
_UNITS = ("B", "KiB", "MiB", "GiB", "TiB")
_STEP = 1024
_TEN = 10


def parse_instant(text: str | None) -> Instant:
    """Parse an RFC 3339 timestamp. Return 0 for None."""
    return Instant(round(datetime.fromisoformat(text).timestamp() * SECOND)) if text else Instant(0)


def human_duration(seconds: float) -> str:
    """Format a duration like Docker's `units.HumanDuration` (docker/go-units): "About a minute", "5 minutes"."""
    whole = int(seconds)
    hours = int(seconds / _HOUR + 0.5)
    if whole < 1:
        return "Less than a second"
    if whole == 1:
        return "1 second"
    if whole < _MINUTE:
        return f"{whole} seconds"
    if whole < 2 * _MINUTE:
        return "About a minute"
    if whole < _HOUR:
        return f"{whole // _MINUTE} minutes"
    if hours == 1:
        return "About an hour"
    if hours < 48:
        return f"{hours} hours"
    if hours < 24 * 7 * 2:
        return f"{hours // 24} days"
    if hours < 24 * 30 * 2:
        return f"{hours // 24 // 7} weeks"
    if hours < 24 * 365 * 2:
        return f"{hours // 24 // 30} months"
    return f"{int(seconds / _DAY) // 365} years"


def ago(at: str | None, now: Instant) -> str:
    """Format a timestamp as "5 minutes ago", or "" for None. A future timestamp is treated as now."""
    if at is None:
        return ""
    text = human_duration(max(0, now - parse_instant(at)) / SECOND)
    return f"{text[0].lower()}{text[1:]} ago"


def format_expiry(at: str | None, now: Instant) -> str:
    """Format an expiry time as "valid for 3 months" or "expired 2 days ago", or "" for None."""
    if at is None:
        return ""
    left = (parse_instant(at) - now) / SECOND
    return f"valid for {human_duration(left).lower()}" if left > 0 else f"expired {ago(at, now)}"


def size_text(size: float) -> str:
    """Format a size in binary units, such as `1.5 MiB` or `20 MiB`."""
    step = 0
    while size >= _STEP and step < len(_UNITS) - 1:
        size, step = size / _STEP, step + 1
    return f"{size:.0f} {_UNITS[step]}" if not step or size >= _TEN else f"{size:.1f} {_UNITS[step]}"


def count(number: int, noun: str) -> str:
    """Format a count with its noun: "1 error", "2 errors", "no errors"."""
    return f"{number or 'no'} {noun}{'' if number == 1 else 's'}"


def replicas(service: ServiceView) -> str:
    """Format running and desired replicas as "3/3", or completed and required runs for a job.

    Failures are appended until the service recovers, because a crash-looping task appears to be running most of the time.
    """
    if service.stopped:
        return "stopped"
    failures = f" ({count(service.failures, 'failure')})" if service.failures else ""
    if service.iteration:
        return f"{service.completed}/{service.replicas} completed{failures}"
    return f"{service.running}/{service.replicas}{failures}"


def ports(published: Iterable[PortView]) -> str:
    """Format published ports like Docker: "*:8080->80/tcp", or "80/tcp" if no port has been assigned yet."""
    return ", ".join(f"{f'*:{port.published}->' if port.published else ''}{port.target}/{port.protocol}" for port in published)


def yes_no(value: bool) -> str:
    return "yes" if value else "no"


def format_times(times: Iterable[str]) -> str:
    """Format RFC 3339 times in their own time zone, such as "Sun 2027-03-28 02:30 +0100"."""
    return ", ".join(f"{datetime.fromisoformat(time):%a %Y-%m-%d %H:%M %z}" for time in times)


def tagged(commit: str, tag: str) -> str:
    """Format a commit's ID with its release tag, if it has one."""
    return f"{commit} ({tag})" if tag else commit
