"""Recognizes the folders of end-to-end tests. Does no I/O.

Their Compose files are valid stacks, often with open ports and known passwords. They are loaded like any other, because one may
already run, and `sources.end_to_end_stacks` then sets the others aside.
"""

from __future__ import annotations

import re

from stackd.gitops.settings.file import SETTINGS_FILE, SourceSettings
from stackd.gitops.settings.patterns import matches

FOR_END_TO_END_TESTS = f"is in a directory for end-to-end tests, and isn't listed under include in {SETTINGS_FILE}"

_FOLDER = re.compile(
    r"(?:.+[._-])?(?:e2e|end[_-]?to[_-]?end)(?:[._-]?test(?:s|ing)?)?|integration[._-]?tests?|tests?[._-]integration",
    re.IGNORECASE,
)
"""Matches `e2e`, `web-e2e` and `integration-tests`. `test` and `integration` alone are as often the names of environments."""


def in_end_to_end_folder(path: str, environment: str = "") -> bool:
    """Return True if a file is below a folder of end-to-end tests. One that is named after the `environment` is none."""
    return any(folder != environment and _FOLDER.fullmatch(folder) for folder in path.split("/")[:-1])


def is_end_to_end_test(path: str, settings: SourceSettings) -> bool:
    """Return True if a stack file is in such a folder, and neither `include` nor a stack's `files` asks for it."""
    if not in_end_to_end_folder(path, settings.environment.name):
        return False
    if any(matches(pattern, path) for pattern in settings.include):
        return False
    return not any(path in (rules.files or ()) for rules in settings.stacks.values())
