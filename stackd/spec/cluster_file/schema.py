"""Generates the JSON schema of the cluster file, for editors."""

from __future__ import annotations

import json
import re
from typing import Any

from stackd.spec.cluster_file.columns import FILE_KINDS, Key, Kind
from stackd.spec.cluster_file.keys import CLUSTER_FILE, SECTIONS, SETTINGS
from stackd.spec.cluster_file.read import ENTRY_NAME, NEEDS

_TYPES: dict[Kind, dict[str, Any]] = {
    Kind.INTEGER: {"type": "integer", "minimum": 0},
    Kind.BOOLEAN: {"type": "boolean"},
    Kind.DURATION: {"type": ["string", "integer"]},
    Kind.SIZE: {"type": ["string", "number"]},
    Kind.PORTS: {"type": ["boolean", "string"], "pattern": "^(on|off|[0-9]+:[0-9]+)$"},
    Kind.PAIRS: {"type": "object", "additionalProperties": {"type": ["string", "number", "boolean", "null"]}},
}
_ONLY_FOR_OPTIONS = re.compile(r" \([^()]*(?:repeatable|`off`|stdin)[^()]*\)| Repeatable\.")


def cluster_schema_text() -> str:
    """Return the schema (draft-07) as JSON."""
    names = {"pattern": f"^{ENTRY_NAME.pattern}$"}
    sections = {
        name: _property(key)
        if key is SETTINGS
        else {"description": key.help, "type": "object", "propertyNames": names, "additionalProperties": _type(key)}
        for name, key in SECTIONS.items()
    }
    schema = {"$schema": "http://json-schema.org/draft-07/schema#", "title": CLUSTER_FILE, **_object(sections)}
    return json.dumps(schema, indent=2) + "\n"


def _object(properties: dict[str, Any]) -> dict[str, Any]:
    return {
        "type": "object",
        "properties": properties,
        "patternProperties": {"^x-(?!stackd$)": {}},
        "additionalProperties": False,
    }


def _property(key: Key) -> dict[str, Any]:
    description = _ONLY_FOR_OPTIONS.sub("", key.help)
    if key.kind in FILE_KINDS:
        description += " The value is a path, or PATH#KEY for one value of an encrypted file."
    return {"description": description, **({"type": "array", "items": _type(key)} if key.many else _type(key))}


def _type(key: Key) -> dict[str, Any]:
    if key.kind is not Kind.GROUP:
        return {"enum": key.choices} if key.choices else _TYPES.get(key.kind, {"type": "string"})
    rules = {
        "required": [one.name for one in key.keys if one.required],
        "dependencies": {name: [other] for name, other in NEEDS.get(key.name, {}).items() if name != other},
    }
    return _object({one.name: _property(one) for one in key.keys}) | {name: rule for name, rule in rules.items() if rule}
