"""Writes the plain and `x-stackd` keys into the stack file's JSON schema and its reference: `make key-reference`."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from stackd.spec.extension.key import ExtensionKey, Scope
from stackd.spec.extension.table import EXTENSION_KEYS, SECTIONS, keys_in
from stackd.spec.plain.key import Need, PlainKey
from stackd.spec.plain.table import PLAIN_KEYS

ROOT = Path(__file__).parents[1]
SCHEMA = ROOT / "schemas/stack.schema.json"
PAGE = ROOT / "docs/reference/stack-file.md"

_HEADER = "| Key | Value | Description | Needs |\n|---|---|---|---|\n"
_EXTENSION_HEADER = "\n\n| Key | Default | Description |\n|---|---|---|\n"
_INTRODUCTIONS = {
    Scope.BOTH: "as a default for all services:",
    Scope.SERVICE: "Only on a service:",
    Scope.STACK: "Only at the top level:",
}
_LINK = re.compile(r"\[([^]]+)\]\([^)]+\)")
_NEEDS = {Need.NAMESPACES: "namespaces", Need.ROOT: "root", Need.DOCKER: "Docker", Need.WINDOWS: "Windows"}


def generated_files() -> dict[Path, str]:
    """Return the text that each file should have. The parts that the tables don't describe stay as they are."""
    page = _with_rows(PAGE.read_text("utf-8"), _HEADER, map(_row, PLAIN_KEYS))
    for scope, introduction in _INTRODUCTIONS.items():
        keys = sorted((key for key in EXTENSION_KEYS if key.scope is scope), key=lambda key: key.path)
        page = _with_rows(page, introduction + _EXTENSION_HEADER, map(_extension_row, keys))
    return {SCHEMA: _schema(), PAGE: page}


def _with_rows(page: str, header: str, rows: Iterable[str]) -> str:
    """Replace the rows of the table that follows `header`."""
    before, rest = page.split(header)
    return before + header + "\n".join(rows) + re.sub(r"\A(\|.*\n)*", "\n", rest)


def _schema() -> str:
    schema = json.loads(SCHEMA.read_text("utf-8"))
    service = schema["definitions"]["service"]
    plain = {key.name: {"description": key.help, **key.kind.schema} for key in PLAIN_KEYS}
    service["properties"] = dict(sorted((service["properties"] | plain).items()))
    for name, scope in (("service_extension", Scope.SERVICE), ("stack_extension", Scope.STACK)):
        schema["definitions"][name] = _extension_schema(schema["definitions"][name], scope)
    return json.dumps(schema, indent=2, ensure_ascii=False) + "\n"


def _extension_schema(present: dict[str, Any], scope: Scope, section: str = "") -> dict[str, Any]:
    """Return the schema of `x-stackd`, or of one of its sections. `present` supplies the parts that are written by hand."""
    written = present.get("properties", {})
    properties = {key.name: _key_schema(key, written.get(key.name)) for key in keys_in(scope, section)}
    for name, description in SECTIONS.items():
        if not section and keys_in(scope, name):
            inner = written[name]["anyOf"][0] if name in written else {}
            properties[name] = {"description": description, "default": {}, "anyOf": [_extension_schema(inner, scope, name)]}
    in_present_order = {name: properties[name] for name in written if name in properties} | properties
    return {
        "type": "object",
        "properties": in_present_order,
        "patternProperties": {"^x-(?!stackd$)": {}},
        "additionalProperties": False,
    }


def _key_schema(key: ExtensionKey, written: dict[str, Any] | None) -> dict[str, Any]:
    form = key.kind.schema or written
    if form is None:
        raise LookupError(f"x-stackd.{key.path} has no schema: give its kind one, or add the key to {SCHEMA}")
    notes = {"description": _LINK.sub(r"\1", key.help), "default": key.default}
    return notes | {name: part for name, part in form.items() if name not in notes}


def _extension_row(key: ExtensionKey) -> str:
    return f"| `{key.path}` | {_default_text(key)} | {key.help} |".replace("|  |", "| |")


def _default_text(key: ExtensionKey) -> str:
    if key.default_text is not None:
        return key.default_text
    if key.default in (None, "", [], {}):
        return ""
    text = key.default if isinstance(key.default, str) else json.dumps(key.default)
    return f"`{text}`"


def _row(key: PlainKey) -> str:
    needs = []
    if need := _NEEDS.get(key.process.needs):
        needs.append(f"{need} {key.process.condition}".strip())
    if any(key.docker.api):
        needs.append("Docker API {}.{}".format(*key.docker.api))
    if key.host_access:
        needs.append("`host`")
    if key.level > 1:
        needs.append(f"level {key.level}")
    if key.opt_in:
        needs.append("[`confirm`](#services-that-were-deployed-with-a-key-ignored)")
    return f"| `{key.name}` | {key.kind.summary} | {key.help} | {', '.join(needs)} |"


if __name__ == "__main__":
    for path, text in generated_files().items():
        path.write_text(text, "utf-8")
