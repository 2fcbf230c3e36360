"""Reads a stack's `x-stackd.rehearse` section."""

from __future__ import annotations

from stackd.base.time import Duration
from stackd.spec.stack.rehearsal import TIMEOUT_RULE, RehearsalSettings, is_valid_timeout
from stackd.spec.syntax.amounts import duration
from stackd.spec.syntax.cron import load_time_zone, parse_schedule
from stackd.spec.yaml.value import Keys, Value

REHEARSE_KEYS = Keys(frozenset({"schedule", "time_zone", "services", "check", "timeout"}))


def read_rehearsal(value: Value) -> RehearsalSettings:
    fields = value.fields(REHEARSE_KEYS)
    timeout = fields.read("timeout", duration, None)
    if timeout is not None and not is_valid_timeout(timeout):
        fields["timeout"].meaning_error("spec.rehearse.bad", TIMEOUT_RULE, "use a duration such as 30m")
    return RehearsalSettings(
        schedule=fields.read("schedule", lambda field: field.sound_text(parse_schedule), ""),
        time_zone=fields.read("time_zone", lambda field: field.sound_text(load_time_zone), ""),
        services=tuple(item.filled_text() for item in fields["services"].distinct_items()) if "services" in fields else (),
        check=fields.read("check", Value.filled_text, ""),
        timeout_ns=timeout or Duration(0),
    )
