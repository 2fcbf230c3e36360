"""A release's public interface as a list of facts: everything that programs, scripts and other stackd versions rely on.

`python -m tests.released.offer` prints the list for the stackd that the interpreter imports. `make release-record` saves it.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import stackd
from tests.released.facts import Fact, collect_facts, format_facts
from tests.released.offer_commands import command_facts, exit_code_facts
from tests.released.offer_records import record_facts

SOURCE = Path(stackd.__file__).parent
PROJECT = SOURCE.parent


def interface_facts() -> dict[str, str]:
    """Return all facts about the imported stackd's interface, by name."""
    return collect_facts(
        (
            *command_facts(),
            *exit_code_facts(),
            *record_facts(),
            *stack_file_facts(json.loads((PROJECT / "schemas/stack.schema.json").read_text())),
            *_document_facts(),
            *_named_facts(),
        )
    )


def stack_file_facts(schema: dict[str, Any]) -> Iterator[Fact]:
    """Yield the types, enum values and default of each stack file key, such as `services.*.deploy.replicas`."""
    yield from _keys(schema, "", schema["definitions"], ())


def _keys(schema: dict[str, Any], path: str, definitions: dict[str, Any], within: tuple[str, ...]) -> Iterator[Fact]:
    if reference := schema.get("$ref"):
        name = reference.rpartition("/")[2]
        if name not in within:  # expand a recursive definition only once
            yield from _keys(definitions[name], path, definitions, (*within, name))
    for other in ("anyOf", "oneOf", "allOf"):
        for variant in schema.get(other, ()):
            yield from _keys(variant, path, definitions, within)
    key = f"key {path}" if path else "the stack file"
    kinds = schema.get("type", ())
    for kind in (kinds,) if isinstance(kinds, str) else kinds:
        yield f"{key} may be {kind}", ""
    for word in (*schema.get("enum", ()), *(value for name, value in schema.items() if name == "const")):
        yield f"{key} may say {json.dumps(word)}", ""
    if "default" in schema:
        yield f"{key}, by default", json.dumps(schema["default"])
    for name, inner in schema.get("properties", {}).items():
        yield f"key {path}.{name}".replace(" .", " "), ""
        yield from _keys(inner, f"{path}.{name}".lstrip("."), definitions, within)
    inner_schemas = [schema.get("additionalProperties"), *schema.get("patternProperties", {}).values()]
    for inner in inner_schemas:
        if isinstance(inner, dict):
            yield from _keys(inner, f"{path}.*".lstrip("."), definitions, within)
    if isinstance(schema.get("items"), dict):
        yield from _keys(schema["items"], f"{path}[]", definitions, within)


def _document_facts() -> Iterator[Fact]:
    """Yield the error codes and metrics that the manual lists. Other tests compare those lists with the code."""
    for code in re.findall(r"^\| `([a-z._]+)` \|", (PROJECT / "stackd/cli/errors.md").read_text(), re.MULTILINE):
        yield f"error code {code}", ""
    for metric, kind in re.findall(
        r"^\| `(stackd_[^`]+)` \| (\w+) \|", (PROJECT / "docs/reference/metrics.md").read_text(), re.MULTILINE
    ):
        yield f"metric {metric}", kind


def _named_facts() -> Iterator[Fact]:
    """Yield the names that are visible outside the daemon: environment variables and container labels."""
    for path in SOURCE.rglob("*.py"):
        for variable in re.findall(r'"(_?STACKD_[A-Z_]+)"', path.read_text()):
            yield f"variable ${variable}", ""
    for path in (SOURCE / "agent/executor/docker").rglob("*.py"):
        for label in re.findall(r'"(stackd\.[a-z]+|com\.docker\.stack\.[a-z]+)"', path.read_text()):
            yield f"container label {label}", ""


if __name__ == "__main__":
    print(format_facts(interface_facts()), end="")
