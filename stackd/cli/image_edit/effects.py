"""Compares a stack before and after an edit, to find what changes besides the images. No I/O."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from msgspec import Struct, structs

from stackd.base.errors import SpecErrors
from stackd.cli.image_edit.stacks import LocalStack
from stackd.spec.document import Located
from stackd.spec.nodes import Node, plain
from stackd.spec.stack import StackSpec


class SideEffect(Struct, frozen=True):
    """A key that an edit changes outside the services that get a new image."""

    stack: str
    environment: str
    key: str

    def __str__(self) -> str:
        return f"{self.key} of the stack {self.stack}" + (f" in {self.environment}" if self.environment else "")


def find_side_effects(before: LocalStack, after: LocalStack, released: Collection[str]) -> list[SideEffect]:
    """Return the differences outside the services `released`. Raises SpecErrors if the edit makes the stack invalid."""
    old, new = before.loaded.document, after.loaded.document
    services = {name: new.services.get(name) if name in released else one for name, one in old.services.items()}
    # A top-level `x-` key has no effect by itself, and often holds the anchor that was edited.
    keys = list(_differences(structs.replace(old, services=services, extras=new.extras), new, ""))
    if before.spec is not None:
        if after.spec is None:
            raise SpecErrors(after.errors)
        read = _differences(_file_contents(before.spec, released), _file_contents(after.spec, released), "")
        keys += [key for key in read if not any(known.startswith(key) for known in keys)]
    return [SideEffect(before.name, before.environment, key) for key in keys]


def _file_contents(spec: StackSpec, released: Collection[str]) -> dict[str, frozenset[object]]:
    """Return, by key, what the stack reads from env files, configs and secrets, unless only `released` services use it."""
    own = [one.task.container for one in spec.services if one.name in released]
    others = {one.name: one.task.container for one in spec.services if one.name not in released}
    contents: dict[str, frozenset[object]] = {
        f"services.{name}.environment": frozenset(one.env) for name, one in others.items()
    }
    for kind in ("configs", "secrets"):
        private = {ref.source for one in own for ref in getattr(one, kind)}
        private -= {ref.source for one in others.values() for ref in getattr(one, kind)}
        contents[kind] = frozenset(one for one in getattr(spec, kind) if one.name not in private)
    return contents


def _differences(first: object, second: object, key: str) -> Iterator[str]:
    first, second = _comparable(first), _comparable(second)
    if isinstance(first, dict) and isinstance(second, dict):
        for name in first | second:
            yield from _differences(first.get(name), second.get(name), f"{key}.{name}" if key else name)
    elif first != second:
        yield key


def _comparable(value: object) -> object:
    """Return one level of a document without its position, and as a dict if it has parts."""
    match value:
        case Located():
            return _comparable(value.value)
        case Node():
            return plain(value)
        case Struct():
            return structs.asdict(value)
        case list() | tuple():
            return dict(enumerate(value))
        case _:
            return value
