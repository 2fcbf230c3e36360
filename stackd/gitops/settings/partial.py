"""Reads what is valid of a `.stackd.yaml` with mistakes, for commands on local files. A source refuses such a file instead."""

from __future__ import annotations

import json
import re
from collections.abc import Sequence
from dataclasses import replace
from typing import Any

from stackd.base.errors import Problem, SpecErrors, StackdError
from stackd.gitops.settings.file import NO_SETTINGS, SETTINGS_FILE, SourceSettings, load_settings, read_settings
from stackd.spec.diagnostics.problems import Problems
from stackd.spec.files import Files
from stackd.spec.load import parse
from stackd.spec.nodes import plain

_ESSENTIAL = re.compile(rb"dialect|\b(?:files|variables)['\"]?\s*:")


def load_valid_settings(files: Files) -> tuple[SourceSettings, tuple[Problem, ...]]:
    """Load `.stackd.yaml` without its invalid keys, so that a typo in one doesn't switch off the others.

    The mistakes are returned as warnings. They are errors if `dialect`, `files` or `variables` is lost, because that
    would change what runs, or what happens to its data.
    """
    settings, problems = load_settings(files)
    if not problems:
        return settings, ()
    text, valid = b"", b""
    try:
        text = files.read(SETTINGS_FILE)
        written = plain(parse(text, SETTINGS_FILE, Problems()))
        text = _encoded(written)
        listed = _valid_part({"environments": written.get("environments")}, (), {}) if isinstance(written, dict) else {}
        valid = _encoded(_valid_part(written, (), listed))
        settings = read_settings(valid)
    except StackdError:
        settings, valid = NO_SETTINGS, b""
    if len(_ESSENTIAL.findall(valid)) < len(_ESSENTIAL.findall(text)):
        return settings, problems
    effect = "this setting is ignored" if valid else "all settings are ignored"
    return settings, tuple(replace(one, message=f"{one.message}; {effect}", severity="warning") for one in problems)


def _valid_part(written: Any, path: Sequence[str], environments: dict[str, Any]) -> dict[str, Any]:
    """Return the entries of the mapping at `path` that are valid beside `environments`, to which `only` refers."""
    found = {}
    for key, value in written.items() if isinstance(written, dict) else ():
        at = (*path, key)
        if _is_valid(value, at, environments):
            found[key] = value
        elif _is_valid({}, at, environments):
            found[key] = _valid_part(value, at, environments)
    return found


def _is_valid(value: Any, path: Sequence[str], environments: dict[str, Any]) -> bool:
    for key in reversed(path):
        value = {key: value}
    try:
        read_settings(_encoded(environments | value))
    except SpecErrors:
        return False
    return True


def _encoded(value: object) -> bytes:
    return json.dumps(value, ensure_ascii=False, default=str).encode()
