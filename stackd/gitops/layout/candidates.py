"""Chooses the files of a repository that may be stack files, by their paths and the source's settings. Does no I/O.

This adds to the conventional names of `discovery`: names such as `app.compose.yaml`, directories that several symlinks lead to,
and `include` and `exclude`. `not_stacks` then drops the files whose content or use shows that they are not stacks.
"""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import replace

import msgspec

from stackd.base.errors import Problem
from stackd.gitops.layout.discovery import (
    SUFFIXES,
    StackFile,
    drop_used_override_warnings,
    find_stack_files,
    is_conventional,
    override_path,
    project_name,
)
from stackd.gitops.layout.environments import OTHER_ENVIRONMENT, sort_out_overlays
from stackd.gitops.layout.file_lists import declared_stacks
from stackd.gitops.settings.file import SETTINGS_FILE, SourceSettings
from stackd.gitops.settings.patterns import matches, pattern_for

NEEDS_INCLUDE = f"counts as a stack only if it is listed under include in {SETTINGS_FILE}"

_NAME_FIRST = re.compile(r"(?!docker-(?:compose|stack)$)(.+?)[._-](?:docker-)?(?:compose|stack)")
"""Matches the stem of `app.compose.yaml` and of `app-stack.yml`."""

_VARIANT = re.compile(r"(?:docker-)?(?:compose|stack)(?:[._-].+)?")
"""Matches the stem of `docker-compose.prod.yml`, whose suffix usually names an environment rather than a stack."""

_ASIDE = "(?:test|dev|example|sample|template|old|override)"
_NOT_DEPLOYED = re.compile(rf"{_ASIDE}[._-](?:docker-)?(?:compose|stack)|(?:docker-)?(?:compose|stack)[._-]{_ASIDE}")
"""Matches the stem of `test.docker-compose.yml` and of `compose-example.yml`, whose names say that they aren't deployed."""

_FIXTURE_FOLDERS = frozenset({"tests", "testdata", "fixtures", "__tests__", "node_modules"})


class Candidates(msgspec.Struct, frozen=True):
    """The files to load as stacks, the reason for each file that is skipped, by path, and the errors and warnings."""

    files: tuple[StackFile, ...]
    skipped: Mapping[str, str]
    problems: tuple[Problem, ...]


def find_candidates(
    paths: Iterable[str],
    links: Mapping[str, str],
    root_name: str,
    settings: SourceSettings,
    *,
    parts: Iterable[str] = (),
) -> Candidates:
    """Return the possible stack files among the YAML files `paths`. `links` maps each symlink to a directory to the path under
    which that directory's files are listed. `parts` are the files that belong to the stacks of an enclosing directory.
    """
    linked, repeated = _linked_paths(listed := sorted(paths), links)
    every = sorted(
        path for path in (*listed, *linked) if path.endswith(SUFFIXES) and not posixpath.basename(path).startswith(".")
    )
    templates = {linked[path] for path in repeated if not any(linked[path].startswith(f"{link}/") for link in links)}
    skipped: dict[str, str] = {}
    kept: list[str] = []
    for path in every:
        is_included = _is_included(path, settings)
        if excluded := exclusion_reason(path, settings):
            reason = excluded
        elif path in linked and not is_included and path not in repeated:
            reason = f"is the same file as {linked[path]}; it {NEEDS_INCLUDE}"
        elif not is_included and path in templates:
            reason = "is in a template directory that several symlinks point to"
        elif not is_included and _FIXTURE_FOLDERS & set(path.split("/")[:-1]):
            reason = "is in a directory for tests or dependencies"
        else:
            kept.append(path)
            continue
        if is_included or "/" not in path or _has_stack_name(path):
            skipped[path] = reason
    exists = set(kept).__contains__
    declared = declared_stacks(settings, exists)
    parts = {*parts, *(path for file in declared for path in file.paths)}
    per_folder = Counter(posixpath.dirname(path) for path in kept if _has_stack_name(path))
    kept, skipped = [path for path in kept if path not in parts], {path: skipped[path] for path in skipped if path not in parts}
    found, problems = find_stack_files(kept, root_name)
    files = {file.path: file for file in found}
    for path in (path for path in kept if not is_conventional(path) and path.isprintable()):
        is_alone = per_folder[posixpath.dirname(path)] == 1
        if _is_included(path, settings) or _names_a_stack(path, is_alone):
            files[path] = StackFile(path, derived_name(path, root_name))
        elif path not in files and _has_stack_name(path) and not _is_override(path):
            skipped[path] = NEEDS_INCLUDE
    overlays, whole = sort_out_overlays(kept, {*files, *parts}, settings)
    for path in (*overlays, *whole):
        files.pop(path, None)
        skipped.pop(path, None)
    for path, (base, environment) in whole.items():
        if environment == settings.environment.name:
            files[path] = StackFile(path, derived_name(base + SUFFIXES[0], root_name))
        else:
            skipped[path] = f"{OTHER_ENVIRONMENT} {environment}"
    chosen = [with_settings(file, settings, exists) for _, file in sorted(files.items())]
    merged = {path for file in chosen for path in file.overrides}
    problems = drop_used_override_warnings(problems, lambda: merged)
    stacks = (*declared, *(file for file in chosen if file.path not in merged))
    return Candidates(tuple(sorted(stacks, key=lambda file: file.path)), skipped, problems)


def exclusion_reason(path: str, settings: SourceSettings) -> str:
    """Return which pattern under `exclude` a path matches, or "" if none does."""
    return next((f"matches {pattern} under exclude" for pattern in settings.exclude if matches(pattern, path)), "")


def derived_name(path: str, root_name: str) -> str:
    """Return the stack name that the path of a stack file suggests."""
    folder, stem = posixpath.dirname(path), _stem(path)
    if named := _NAME_FIRST.fullmatch(stem):
        return project_name(named[1])
    return project_name((posixpath.basename(folder) or root_name) if _VARIANT.fullmatch(stem) else stem)


def is_variant(path: str) -> bool:
    """Return True for a name such as `docker-compose.prod.yml` or `app.compose.yaml`, which isn't a conventional one."""
    return _has_stack_name(path) and not is_conventional(path)


def is_set_aside(path: str) -> bool:
    """Return True for a name that says that the file isn't deployed, such as `compose-example.yml`."""
    return _NOT_DEPLOYED.fullmatch(_stem(path)) is not None


def _stem(path: str) -> str:
    return posixpath.splitext(posixpath.basename(path))[0]


def _has_stack_name(path: str) -> bool:
    return bool(_NAME_FIRST.fullmatch(_stem(path)) or _VARIANT.fullmatch(_stem(path)))


def _is_override(path: str) -> bool:
    return _stem(path).endswith(".override")


def _names_a_stack(path: str, is_alone: bool) -> bool:
    """Return True if a file name such as `app.compose.yaml` marks a stack file. In the repository root, `web-stack.yaml` is
    already a stack by the conventional rule, named `web-stack`.
    """
    if ("/" not in path and "." not in _stem(path)) or is_set_aside(path):
        return False
    return bool(_NAME_FIRST.fullmatch(_stem(path)) or (is_alone and _VARIANT.fullmatch(_stem(path)) and not _is_override(path)))


def _is_included(path: str, settings: SourceSettings) -> bool:
    return any(matches(pattern, path) for pattern in settings.include) and not _is_override(path)


def with_settings(file: StackFile, settings: SourceSettings, exists: Callable[[str], bool]) -> StackFile:
    """Return a stack file with the settings in `.stackd.yaml` applied: its stack name from `names`, and the override file and
    environment overlay to merge into it, if any.
    """
    overlays = [settings.environment.overlay_of(file.path, suffix) for suffix in SUFFIXES if settings.environment.name]
    beside = [override_path(file.path, suffix) for suffix in SUFFIXES if is_conventional(file.path)]
    override = next(filter(exists, beside), "")
    is_undecided = _stem(file.path).endswith("compose") and not (
        settings.merges_overrides or exclusion_reason(override, settings)
    )
    return replace(
        file,
        name=settings.names.get(file.path, file.name),
        is_renamed=file.path in settings.names,
        is_listed=file.path in settings.include or pattern_for(file.path) in settings.include,
        overrides=(override,) if override and settings.merges_overrides else (),
        undecided_override=override if is_undecided else "",
        overlay=next(filter(exists, overlays), ""),
    )


def _linked_paths(paths: list[str], links: Mapping[str, str]) -> tuple[dict[str, str], set[str]]:
    """Return the additional paths at which directory symlinks expose the files `paths`, each mapped to its listed path. Also
    return the paths whose directory is the target of several symlinks. One symlink is usually an alias such as `current`;
    several make instances of a template.
    """
    linked: dict[str, str] = {}
    repeated: set[str] = set()
    counts = Counter(links.values())
    for link, folder in links.items():
        if link != folder and folder and not link.startswith(f"{folder}/"):
            found = {link + path[len(folder) :]: path for path in paths if path.startswith(f"{folder}/")}
            linked |= found
            repeated |= found.keys() if counts[folder] > 1 else set()
    return linked, repeated
