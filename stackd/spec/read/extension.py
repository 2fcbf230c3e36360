"""Reads `x-stackd`, the extension section for settings that the Compose specification lacks.

Unlike other `x-` keys, it is validated: unknown keys are errors, and keys of unimplemented features get their own message.
"""

from __future__ import annotations

from typing import Any

from stackd.spec.document import Extension
from stackd.spec.extension.key import Scope
from stackd.spec.extension.table import SECTIONS, keys_in
from stackd.spec.read import keys
from stackd.spec.yaml.value import Fields, Value


def read_stack_extension(value: Value) -> Extension:
    """Read the top-level `x-stackd` section, which sets defaults for all services."""
    return _read_extension(value.fields(keys.STACK_EXTENSION), Scope.STACK)


def read_service_extension(value: Value) -> Extension:
    return _read_extension(value.fields(keys.SERVICE_EXTENSION), Scope.SERVICE)


def check_object_extension(value: Value) -> None:
    """Validate the `x-stackd` section of a network, volume, config or secret. No keys are supported there yet."""
    value.fields(keys.OBJECT_EXTENSION)


def _read_extension(fields: Fields, scope: Scope) -> Extension:
    values = _read_section(fields, scope, "")
    for section in SECTIONS:
        if section in fields:
            inner = fields[section].fields(keys.section_keys(scope, section))
            values |= _read_section(inner, scope, section)
    return Extension(**values)


def _read_section(fields: Fields, scope: Scope, section: str) -> dict[str, Any]:
    values = {}
    for key in keys_in(scope, section):
        if key.name not in fields:
            continue
        value = key.kind.read(fields[key.name])
        if key.field:
            values[key.field] = value
    return values
