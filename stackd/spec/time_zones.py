"""Checks the time zones of backup schedules. This reads the time zone database, so the cluster's I/O-free admission checks
cannot do it.
"""

from __future__ import annotations

from collections.abc import Iterable

from stackd.spec.cron import load_time_zone
from stackd.spec.stack import StackSpec


def check_time_zones(stacks: Iterable[StackSpec]) -> None:
    """Raise StackdError `spec.schedule.zone` if a backup schedule names a time zone that this host does not know."""
    for stack in stacks:
        for service in stack.services:
            if service.settings.backup is not None:
                load_time_zone(service.settings.backup.time_zone)
