"""Recognizes the folders of end-to-end tests. Does no I/O.

Their Compose files are valid stacks, often with open ports and known passwords. They are loaded like any other, because one may
already run, and `sources.end_to_end_stacks` then sets the others aside.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache

from stackd.gitops.settings.file import SETTINGS_FILE, SourceSettings
from stackd.gitops.settings.patterns import matches

FOR_END_TO_END_TESTS = f"is in a directory for end-to-end tests, and isn't listed under include in {SETTINGS_FILE}"

_FOLDER = re.compile(
    r"(?:.+[._-])?(?:e2e|end[_-]?to[_-]?end)(?:[._-]?test(?:s|ing)?)?|integration[._-]?tests?|tests?[._-]integration",
    re.IGNORECASE,
)
"""Matches `e2e`, `web-e2e` and `integration-tests`. `test` and `integration` alone are as often the names of environments."""


@lru_cache(maxsize=8192)  # each commit asks about every stack
def in_end_to_end_folder(path: str, environment: str = "") -> bool:
    """Return True if a file is below a folder of end-to-end tests. One that is named after the `environment` is none."""
    return any(folder != environment and _FOLDER.fullmatch(folder) for folder in path.split("/")[:-1])


def end_to_end_tests(paths: Iterable[str], settings: SourceSettings) -> set[str]:
    """Return the stack files that are in such a folder, unless `include` or a stack's `files` asks for them."""
    environment = settings.environment.name
    return {path for path in paths if in_end_to_end_folder(path, environment) and not _is_listed(path, settings)}


def is_end_to_end_test(path: str, settings: SourceSettings) -> bool:
    return path in end_to_end_tests((path,), settings)


def _is_listed(path: str, settings: SourceSettings) -> bool:
    if any(matches(pattern, path) for pattern in settings.include):
        return True
    return any(path in (rules.files or ()) for rules in settings.stacks.values())
