"""Checks the time zones of backup and job schedules. This reads the host's time zone database, so it cannot be part of the
cluster's other validation of a deploy, which must do no I/O.
"""

from __future__ import annotations

from collections.abc import Iterable

from stackd.spec.stack import StackSpec
from stackd.spec.syntax.cron import load_time_zone


def check_time_zones(stacks: Iterable[StackSpec]) -> None:
    """Raise StackdError `spec.schedule.zone` if a schedule names a time zone that this host does not know."""
    for stack in stacks:
        for service in stack.services:
            for settings in (service.settings.backup, service.settings.run):
                if settings is not None:
                    load_time_zone(settings.time_zone)
            if service.settings.rehearse is not None:
                load_time_zone(service.settings.rehearse.time_zone or "UTC")
