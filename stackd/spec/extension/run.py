"""Reads a service's `x-stackd.run`, which says when a job runs."""

from __future__ import annotations

from stackd.spec.stack.run import BY_HAND, ON_DEPLOYMENT, RunDocument
from stackd.spec.syntax.amounts import duration
from stackd.spec.syntax.cron import load_time_zone, parse_schedule
from stackd.spec.yaml.value import Keys, Value

RUN_KEYS = Keys(frozenset({"schedule", "time_zone", "timeout"}))

_WORDS = (*ON_DEPLOYMENT, BY_HAND)


def read_run(value: Value) -> str | RunDocument:
    """Read `x-stackd.run`, which says when a job runs: either a single keyword, or a mapping with a schedule."""
    if value.is_mapping():
        return _read_settings(value)
    if value.is_text() and (value.text().startswith("@") or len(value.text().split()) > 1):
        value.expected("a mapping", 'write the schedule as run: {schedule: "30 2 * * *"}')
        return ""
    return value.choice(_WORDS)


def _read_settings(value: Value) -> RunDocument:
    fields = value.fields(RUN_KEYS)
    schedule = fields.read("schedule", lambda field: field.sound_text(_check_schedule), "")
    if "schedule" not in fields or (fields["schedule"].is_text() and not schedule) or fields["schedule"].is_empty():
        hint = f'add schedule: "30 2 * * *" for daily at 02:30, schedule: on-change for a migration, or schedule: {BY_HAND}'
        value.key_error("spec.schedule.bad", f"{value.name()} has no schedule", hint)
    return RunDocument(
        schedule=schedule,
        time_zone=fields.read("time_zone", lambda field: field.sound_text(load_time_zone), ""),
        timeout=fields.read("timeout", duration, None),
    )


def _check_schedule(text: str) -> None:
    if text not in _WORDS:
        parse_schedule(text)
