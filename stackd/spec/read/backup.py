"""Reads `x-stackd.backup` of a service: where its volumes are backed up, when, and what is kept."""

from __future__ import annotations

from stackd.spec.cron import schedule_of, zone_of
from stackd.spec.read import keys
from stackd.spec.read.value import Value
from stackd.spec.stack import BackupSettings, Keep

_HOLDS = ("pause", "stop")
KEPT_MAX = 10_000


def read_backup(value: Value) -> BackupSettings | None:
    fields = value.fields(keys.BACKUP)
    if "schedule" not in fields:
        value.key_error(
            "spec.backup.schedule", f"{value.name()} doesn't say when", 'add schedule: "0 3 * * *" for each day at three'
        )
        return None
    before = fields.read("before", Value.text, "")
    stops = fields.read("hold", lambda field: field.choice(_HOLDS), "") == "stop"
    if before and stops:
        fields["hold"].meaning_error("spec.backup.hold", "nobody is held after `before`", "leave out one of the two")
    return BackupSettings(
        schedule=fields.read("schedule", lambda field: field.sound_text(schedule_of), ""),
        time_zone=fields.read("time_zone", lambda field: field.sound_text(zone_of), "") or "UTC",
        to=fields.read("to", Value.filled_text, ""),
        keep=fields.read("keep", _keep, Keep()),
        before=before,
        stops=stops,
    )


def _keep(value: Value) -> Keep:
    fields = value.fields(keys.BACKUP_KEEP)

    def number(name: str) -> int:
        return fields.read(name, lambda field: field.integer(0, KEPT_MAX), 0)

    return Keep(last=number("last"), daily=number("daily"), weekly=number("weekly"), monthly=number("monthly"))
