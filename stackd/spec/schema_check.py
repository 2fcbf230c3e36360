"""Checks a YAML tree against one of the published JSON schemas, and says where it differs."""

from __future__ import annotations

import json
import re
from collections.abc import Iterable, Iterator
from functools import cache, reduce
from operator import getitem
from typing import Any

from stackd.base.errors import Position, Problem
from stackd.spec import nodes
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.load import LoadedStack, parse
from stackd.spec.load_context import COMPOSE_FORMAT
from stackd.spec.nodes import Node, describe, nearest, plain
from stackd.spec.schema import schema_text

_TYPES = {"object": "a mapping", "array": "a list", "integer": "an integer", "boolean": "true or false", "null": "empty"}


def mismatches(schema: str, root: Node) -> list[Problem]:
    """Check a file against the schema called `schema`. The codes are those of settings, where a mismatch is an error."""
    return _find_mismatches(_validator(schema), root)


def editor_warnings(schema: str, text: bytes, file: str) -> Iterator[Problem]:
    """Yield a warning for each place that an editor would mark in a file that loads. Like the editor, expand no variables."""
    return _find_warnings(_validator(schema), text, file)


def stack_editor_warnings(stacks: Iterable[LoadedStack]) -> Iterator[Problem]:
    """Yield the `editor_warnings` of the files of stacks. A file is parsed again only if its tree may hide a mismatch."""
    texts = {}
    validator = _remembering(_validator("stack"))
    for stack in stacks:
        intact = () if stack.env_file_format == COMPOSE_FORMAT else stack.sources.roots()  # Compose's rules edit the trees
        sound = {root.source for root in intact if validator.is_valid(plain(root, as_written=True))}
        texts.update({one.file: one.text for one in stack.sources.texts() if one not in sound})
    for file, text in texts.items():
        yield from _find_warnings(validator, text.encode(), file)


def _find_mismatches(validator: Any, root: Node) -> list[Problem]:
    errors = sorted(validator.iter_errors(plain(root)), key=lambda error: list(map(str, error.path)))
    return [_mismatch(_cause(error), root) for error in errors]


def _find_warnings(validator: Any, text: bytes, file: str) -> Iterator[Problem]:
    for found in _find_mismatches(validator, parse(text, file, Problems())):
        message = f"stackd accepts this, but editors that use its schema don't: {found.message}"
        yield Problem("spec.schema", message, found.position, found.hint, severity="warning")


@cache
def _validator(schema: str) -> Any:
    from jsonschema import Draft7Validator  # imported lazily: workers and most commands never need it

    root = json.loads(schema_text(schema))
    return Draft7Validator(_inline_references(root, root))


def _remembering(validator: Any) -> Any:
    """Return a validator that doesn't check a key's value again once it has passed. Services repeat most of their settings."""
    from jsonschema.validators import extend

    passed: set[tuple[int, str]] = set()

    def check_properties(current: Any, properties: dict[str, Any], mapping: Any, _schema: Any) -> Iterator[Any]:
        if not isinstance(mapping, dict):
            return
        for key, value in mapping.items():
            if key not in properties:
                continue
            pair = (id(properties[key]), repr(value))
            if pair in passed:
                continue
            errors = list(current.descend(value, properties[key], path=key, schema_path=key))
            if not errors:
                passed.add(pair)
            yield from errors

    return extend(type(validator), {"properties": check_properties})(validator.schema)


def _inline_references(part: Any, root: Any) -> Any:
    """Replace each `$ref` with its target, which saves a third of the validation time. No schema is recursive."""
    match part:
        case {"$ref": str(pointer)}:
            return _inline_references(reduce(getitem, pointer.split("/")[1:], root), root)
        case dict():
            return {key: _inline_references(value, root) for key, value in part.items()}
        case list():
            return [_inline_references(item, root) for item in part]
    return part


def _cause(error: Any) -> Any:
    """Follow an error of `anyOf` into the alternative that has the value's type."""
    fitting = [one for one in error.context if one.path or one.validator != "type"]
    return _cause(max(fitting, key=lambda one: len(one.path))) if fitting else error


def _mismatch(error: Any, root: Node) -> Problem:
    node, where = node_at(root, error.absolute_path), ".".join(map(str, error.absolute_path))
    under, hint = f" under {where}" if where else "", error.schema.get("description")
    if "propertyNames" in error.absolute_schema_path:
        return Problem(
            "source.settings.key", f'invalid name "{error.instance}"{under}', key_position(node, error.instance), hint
        )
    match error.validator:
        case "additionalProperties":
            known, patterns = list(error.schema.get("properties", ())), error.schema.get("patternProperties", ())
            unknown = (name for name in error.instance if name not in known)
            wrong = next(name for name in unknown if not any(re.search(one, name) for one in patterns))
            hint = f'did you mean "{near}"?' if (near := nearest(wrong, known)) else f"valid keys: {', '.join(known)}"
            return Problem("source.settings.key", f'unknown key "{wrong}"{under}', key_position(node, wrong), hint)
        case "required":
            missing = next(name for name in error.validator_value if name not in error.instance)
            return Problem("source.settings.missing", f'missing required key "{missing}"{under}', node.position(), hint)
        case "enum":
            rule = f"must be one of {', '.join(map(str, error.validator_value))}, not {describe(node)}"
        case "type":
            types = [error.validator_value] if isinstance(error.validator_value, str) else error.validator_value
            rule = f"must be {' or '.join(_TYPES.get(one, f'a {one}') for one in types)}, not {describe(node)}"
        case "maxItems" | "maxProperties":
            rule = f"has {len(error.instance):,} entries, but can have at most {error.validator_value:,}"
        case "uniqueItems":
            rule = "has the same item twice"
        case _:
            rule = f"cannot be {describe(node)}"
    return Problem("source.settings.value", f"{where or 'the file'} {rule}", node.position(), hint)


def node_at(node: Node, path: Iterable[str | int]) -> Node:
    for part in path:
        match node:
            case nodes.Mapping():
                node = node.entries[str(part)].value
            case nodes.Sequence():
                node = node.items[int(part)]
    return node


def key_position(node: Node, *path: str) -> Position:
    """Follow the keys in `path` from the YAML node `node`, and return the file position of the last key."""
    *parents, key = path
    mapping = node_at(node, parents)
    return mapping.entries[key].key.position() if isinstance(mapping, nodes.Mapping) else mapping.position()
