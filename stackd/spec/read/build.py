"""Reads the keys of a `build` section that stackd supports only in some forms. Any other form may be for another tool."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

from msgspec.structs import replace

from stackd.spec.diagnostics.problems import Problems
from stackd.spec.document import BuildDocument, ReferenceDocument
from stackd.spec.read.mounts import read_references
from stackd.spec.yaml.value import Value

_SERVICE = "service:"
_PLATFORM = re.compile(r"\w+(/\w+){1,2}")


def with_optional_keys(build: BuildDocument, section: Value) -> BuildDocument:
    """Move the keys that have a supported form out of `other_keys`."""
    for key, value in section.entries().items():
        if key not in _READERS:
            continue
        problems = Problems()
        found = _READERS[key](replace(value, problems=problems))
        if not problems.errors():
            others = tuple(other for other in build.other_keys if other != key)
            build = replace(build, other_keys=others, **{key: found})
    if build == BuildDocument():
        return BuildDocument(is_bare=True)
    return build


def _platforms(value: Value) -> tuple[str, ...]:
    platforms = value.texts()
    if not all(map(_PLATFORM.fullmatch, platforms)):
        value.expected("platforms such as linux/amd64")
    return platforms


def _service_contexts(value: Value) -> dict[str, str]:
    contexts = value.labels()
    if not all(context.startswith(_SERVICE) for context in contexts.values()):
        value.expected("contexts of the form service:NAME")
    return {name: context.removeprefix(_SERVICE) for name, context in contexts.items()}


def _secrets(value: Value) -> tuple[ReferenceDocument, ...]:
    references = tuple(item.value for item in read_references(value))
    if any(reference.uid or reference.gid or reference.mode is not None for reference in references):
        value.expected("secrets with only a source and a target")
    return references


_READERS: dict[str, Callable[[Value], Any]] = {
    "pull": Value.boolean,
    "no_cache": Value.boolean,
    "platforms": _platforms,
    "secrets": _secrets,
    "additional_contexts": _service_contexts,
}
