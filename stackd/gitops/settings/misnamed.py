"""Reports a file of settings that ends in `.yml`. Ignoring it would switch off its safeguards, such as `approval`."""

from __future__ import annotations

from collections.abc import Callable

from stackd.base.errors import Position, Problem, StackdError
from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.spec.cluster_file.keys import CLUSTER_FILE
from stackd.spec.files import Files

_RIGHT_NAMES = {name.removesuffix(".yaml") + ".yml": name for name in (SETTINGS_FILE, CLUSTER_FILE)}


def misnamed_settings(exists: Callable[[str], bool], files: Files) -> tuple[Problem, ...]:
    """Return an error for each such file of one directory. `exists` tells whether it has a file of some name."""
    problems = []
    for wrong, right in _RIGHT_NAMES.items():
        if not exists(wrong) or (exists(right) and _have_same_content(files, wrong, right)):
            continue
        hint = f"move its settings into {right}, and delete it" if exists(right) else f"rename it to {right}"
        problems.append(
            Problem("source.settings.name", f"{wrong} has no effect: stackd reads only {right}", Position(wrong), hint)
        )
    return tuple(problems)


def _have_same_content(files: Files, first: str, second: str) -> bool:
    """Return True if one file is a link to the other, or a copy of it. All its settings then apply."""
    try:
        return files.read(first) == files.read(second)
    except StackdError:
        return False
