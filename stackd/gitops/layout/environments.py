"""Environments by file name: `stack.staging.yaml` and `.env.staging` are the overlays of `stack.yaml` and `.env`. Does no I/O.

A misspelt name would deploy the base files without any notice, so the names of environments and overlays are checked here
(design/sources). Nothing in this module applies unless an environment is selected or `.stackd.yaml` lists some.
"""

from __future__ import annotations

import posixpath
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from functools import cache
from typing import NamedTuple

from stackd.base.errors import Position, Problem
from stackd.gitops.layout.discovery import SUFFIXES, is_conventional
from stackd.gitops.settings.file import SETTINGS_FILE, SourceSettings
from stackd.gitops.settings.patterns import matches
from stackd.spec.env.dotenv import VARIABLES_FILE
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.nodes import nearest

OTHER_ENVIRONMENT = "is only for"
"""The beginning of the reason for skipping a stack that belongs to other environments."""

_NOT_ENVIRONMENTS = ("override", "stack", "compose", "docker-compose", "secrets", "sops", "enc")
"""Words between a file's name and its extension that have another meaning, as in `compose.override.yaml`."""


class Overlay(NamedTuple):
    """An environment-specific override file, such as `stack.staging.yaml`: the overlay of `base` for `environment`. `base` has
    no extension.
    """

    base: str
    environment: str


def as_overlay(path: str) -> Overlay | None:
    """Split a path such as `shop/stack.staging.yaml` or `shop/.env.staging`. Return None for other paths."""
    if posixpath.basename(path).startswith(f"{VARIABLES_FILE}."):
        path = path.removesuffix(ENCRYPTED_SUFFIX)
    stem, extension = posixpath.splitext(path)
    base, word = posixpath.splitext(stem) if extension in SUFFIXES else (stem, extension)
    is_overlay = extension in SUFFIXES or posixpath.basename(base) == VARIABLES_FILE
    return Overlay(base, word[1:]) if is_overlay and word and word[1:] not in _NOT_ENVIRONMENTS else None


def sort_out_overlays(
    paths: Iterable[str], files: Collection[str], settings: SourceSettings
) -> tuple[set[str], dict[str, Overlay]]:
    """Find the environment-specific files, such as `stack.staging.yaml`, among `paths`. Return the overlays of the stack
    `files`, and the files for a known environment that have no base file. Each of the latter is a whole stack, which exists
    only in that environment.
    """
    bases = {posixpath.splitext(path)[0] for path in files}
    overlays, whole = set(), {}
    for path in paths if settings.known_environments else ():
        if (overlay := as_overlay(path)) is None:
            continue
        is_known = overlay.environment in settings.known_environments
        if overlay.base in bases and (is_known or path not in settings.include):
            overlays.add(path)
        elif is_known and (path in files or is_conventional(overlay.base + SUFFIXES[0])):
            whole[path] = overlay
    return overlays, whole


def exclusion_reason(settings: SourceSettings, stack: str) -> str:
    """Return why the stack with this name (without suffix) doesn't exist in the selected environment, or "" if it does."""
    rules = settings.stacks.get(stack)
    if rules is None or rules.only is None or settings.environment.name in rules.only:
        return ""
    return f"{OTHER_ENVIRONMENT} {', '.join(rules.only)}"


def environment_problems(
    settings: SourceSettings, stack_files: Collection[str], names_in: Callable[[str], Iterable[str]], read: Collection[str]
) -> list[Problem]:
    """Return the errors in the names of the selected environment and of the overlays of `stack_files`. `names_in` lists a
    directory, and `read` has the paths of the files that stacks refer to, which may have any name.
    """
    if not settings.known_environments:
        return []

    @cache
    def overlays_in(folder: str) -> Mapping[str, list[tuple[str, str]]]:
        found = defaultdict(list)
        for path in sorted(posixpath.join(folder, name) for name in names_in(folder)):
            if (overlay := as_overlay(path)) is not None and not any(matches(one, path) for one in settings.exclude):
                found[overlay.base].append((path, overlay.environment))
        return found

    problems: list[Problem] = []
    present: set[str] = set()
    for file in stack_files:
        folder, own = posixpath.dirname(file), as_overlay(file)
        layers = overlays_in(folder).get(posixpath.splitext(file)[0], [])
        variables = overlays_in(folder).get(posixpath.join(folder, VARIABLES_FILE), [])
        itself = [(file, own.environment)] if own is not None and file not in settings.include else []
        present.update(name for _, name in (*layers, *variables, *itself))
        problems += _duplicates(settings, layers)
        for group, is_strict in ((layers, True), (variables, False), (itself, False)):
            others = [one for one in group if one[0] == file or (one[0] not in read and one[0] not in stack_files)]
            has_selected = any(name == settings.environment.name for _, name in group)
            if settings.environments or not has_selected:
                problems += _misspelt(settings, others, is_strict=is_strict and bool(settings.environments))
    if (unknown := _unknown_environment(settings, present)) is not None:
        return [unknown]
    return list(dict.fromkeys(problems))


def _unknown_environment(settings: SourceSettings, present: Collection[str]) -> Problem | None:
    """Return an error if the selected environment is unknown: it is not listed in `.stackd.yaml` or, without a list, none of
    the overlay files in `present` is named after it.
    """
    name, known = settings.environment.name, settings.environments or present
    if not name or name in known:
        return None
    why = f"{SETTINGS_FILE} doesn't list it" if settings.environments else f"no stack has stack.{name}.yaml or .env.{name}"
    near = nearest(name, known)
    hint = f'did you mean "{near}"?' if near else f"list the environment under `environments` in {SETTINGS_FILE}"
    return Problem("environment.unknown", f'unknown environment "{name}": {why}', hint=hint)


def _misspelt(settings: SourceSettings, overlays: Iterable[tuple[str, str]], *, is_strict: bool) -> Iterator[Problem]:
    """Yield an error for each overlay of an unknown environment. Unless `is_strict`, its name must resemble a known one,
    because files such as `.env.example` are common.
    """
    for path, name in overlays:
        if name not in settings.known_environments and ((near := nearest(name, settings.known_environments)) or is_strict):
            other = f"list {name} under environments in {SETTINGS_FILE}, or the file under exclude"
            message = f'{posixpath.basename(path)} is named after the unknown environment "{name}"'
            hint = f'did you mean "{near}"? Or {other}' if near else other
            yield Problem("environment.unknown", message, Position(path), hint)


def _duplicates(settings: SourceSettings, overlays: Iterable[tuple[str, str]]) -> Iterator[Problem]:
    first, *others = [path for path, name in overlays if name == settings.environment.name] or [""]
    for path in others:
        message = f"found two overlays of the same stack file: {posixpath.basename(first)} and {posixpath.basename(path)}"
        yield Problem("source.stack.ambiguous", message, Position(path), "remove one of the two overlay files")
