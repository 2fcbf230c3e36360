"""Reads a service's `x-stackd.update.canary`: true, false, or a mapping of settings."""

from __future__ import annotations

from stackd.base.time import Duration
from stackd.spec.document import CanaryDocument
from stackd.spec.stack.canary import CANARY_TASKS_MAX, CANARY_TIME_MAX, CANARY_TIME_MIN
from stackd.spec.syntax.amounts import duration
from stackd.spec.yaml.value import Keys, Value

CANARY_KEYS = Keys(frozenset({"tasks", "time", "then"}))


def read_canary(value: Value) -> CanaryDocument:
    if not value.is_mapping():
        return CanaryDocument(enabled=value.boolean())
    fields = value.fields(CANARY_KEYS)
    return CanaryDocument(
        enabled=True,
        tasks=fields.read("tasks", lambda field: field.integer(1, CANARY_TASKS_MAX), None),
        time=fields.read("time", _time, None),
        then=fields.read("then", lambda field: field.choice(("continue", "wait")), ""),
    )


def _time(value: Value) -> Duration:
    time = duration(value)
    if not CANARY_TIME_MIN <= time <= CANARY_TIME_MAX and not value.problems.form_is_wrong:
        value.meaning_error("spec.value.range", f"{value.name()} must be between 1s and 168h")
    return time
