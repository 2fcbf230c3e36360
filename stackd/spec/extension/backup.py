"""Reads a service's `x-stackd.backup` section: the target, schedule and retention of volume backups."""

from __future__ import annotations

import posixpath

from stackd.spec.stack import BackupSettings, Keep
from stackd.spec.syntax.cron import load_time_zone, parse_schedule
from stackd.spec.yaml.value import Keys, Value

BACKUP_KEYS = Keys(frozenset({"to", "schedule", "time_zone", "keep", "before", "hold", "before_update", "folders"}))
BACKUP_KEEP_KEYS = Keys(frozenset({"last", "daily", "weekly", "monthly"}))

_HOLDS = ("pause", "stop")
KEPT_MAX = 10_000


def read_backup(value: Value) -> BackupSettings | None:
    fields = value.fields(BACKUP_KEYS)
    if "schedule" not in fields:
        value.key_error(
            "spec.backup.schedule",
            f"{value.name()} has no schedule",
            'add a schedule, such as schedule: "0 3 * * *" for daily at 03:00',
        )
        return None
    before = fields.read("before", Value.text, "")
    stops = fields.read("hold", lambda field: field.choice(_HOLDS), "") == "stop"
    if before and stops:
        fields["hold"].meaning_error(
            "spec.backup.hold", "`hold: stop` cannot be combined with `before`", "remove either `hold` or `before`"
        )
    folders = fields.read("folders", _paths, None)
    return BackupSettings(
        schedule=fields.read("schedule", lambda field: field.sound_text(parse_schedule), ""),
        time_zone=fields.read("time_zone", lambda field: field.sound_text(load_time_zone), "") or "UTC",
        to=fields.read("to", Value.filled_text, ""),
        keep=fields.read("keep", _keep, Keep()),
        before=before,
        stops=stops,
        before_update=fields.read("before_update", Value.boolean, None),
        folders=folders or (),
        skips_folders=folders == (),
    )


def _paths(value: Value) -> tuple[str, ...]:
    return tuple(posixpath.normpath(text) for text in value.distinct_texts())


def _keep(value: Value) -> Keep:
    fields = value.fields(BACKUP_KEEP_KEYS)

    def number(name: str) -> int:
        return fields.read(name, lambda field: field.integer(0, KEPT_MAX), 0)

    return Keep(last=number("last"), daily=number("daily"), weekly=number("weekly"), monthly=number("monthly"))
