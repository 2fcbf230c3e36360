"""Pure functions that compare the stacks of two sources, such as staging and production.

Stacks are paired by their names without the sources' suffixes. Names that differ only by that, such as those of their networks
and volumes, are no difference.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any

import msgspec
from msgspec.structs import replace

from stackd.api.control.revisions import RevisionChangeView
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.view import View
from stackd.spec.diff.changes import changed_fields, file_key, format_change, summarize_change


def without_suffix(view: View, source: str, stacks: Mapping[str, StackManifest]) -> dict[str, StackManifest]:
    """Return the stacks of a git source, keyed by their names without the source's environment suffix, such as `-staging`."""
    row = view.sources.get(source)
    return {name.removesuffix(row.suffix if row is not None else ""): stack for name, stack in stacks.items()}


def source_differences(
    view: View, first: Mapping[str, StackManifest], second: Mapping[str, StackManifest], *, values: bool
) -> Iterator[RevisionChangeView]:
    """Yield the differences between two sets of stacks. If `values` is False, omit the values of environment variables and
    other lists.
    """
    for name in sorted({*first, *second}):
        one, other = first.get(name), second.get(name)
        old, new = ({service.name: service for service in stack.services} if stack else {} for stack in (one, other))
        for key in sorted(old | new):
            if one is None or other is None or key not in old or key not in new:
                yield RevisionChangeView(service=f"{name}_{key}", action="create" if key in new else "remove")
                continue
            before, after = _definition(view, one, old[key], name), _definition(view, other, new[key], name)
            for field, was, will in _differences(before, after, values):
                yield RevisionChangeView(service=f"{name}_{key}", action="update", field=field, before=was, after=will)
        for kind in ("networks", "configs", "secrets") if one is not None and other is not None else ():
            left, right = (_objects(stack, kind, name) for stack in (one, other))
            for key in sorted(key for key in left | right if left.get(key) != right.get(key)):
                yield RevisionChangeView(service=name, action="update", field=f"{kind}.{key}")


def _definition(view: View, stack: StackManifest, service: ServiceManifest, name: str) -> tuple[Any, Any]:
    row = view.specs.get(service.spec)
    return _renamed((service.settings, row.spec if row is not None else None), stack.name, name)


def _objects(stack: StackManifest | None, kind: str, name: str) -> dict[str, object]:
    assert stack is not None
    return {one.name: one for one in _renamed(getattr(stack, kind), stack.name, name)}


def _renamed[T](value: T, old: str, new: str) -> T:
    """Return a copy of a record with the object names of the stack `old` replaced by those of the stack `new`."""

    def rename(item: Any) -> Any:
        if isinstance(item, tuple):
            return tuple(map(rename, item))
        if isinstance(item, msgspec.Struct):
            return replace(item, **{name: rename(getattr(item, name)) for name in item.__struct_fields__})
        return new + item[len(old) :] if type(item) is str and item.startswith(f"{old}_") else item

    return value if old == new else rename(value)


def _differences(before: tuple[Any, Any], after: tuple[Any, Any], values: bool) -> Iterator[tuple[str, str, str]]:
    for old, new in zip(before, after, strict=True):
        for field, was, will in changed_fields(old, new):
            if field == "container.env" and old is not None and new is not None:
                left, right = (dict(line.partition("=")[::2] for line in spec.container.env) for spec in (old, new))
                for name in sorted(name for name in left | right if left.get(name) != right.get(name)):
                    old_text, new_text = (side.get(name, "(unset)") if values else "" for side in (left, right))
                    yield f"environment.{name}", old_text, new_text
            elif values and field not in ("container.secrets", "container.configs"):
                yield file_key(field), *format_change(field, was, will)
            else:
                yield summarize_change(field, was, will)
