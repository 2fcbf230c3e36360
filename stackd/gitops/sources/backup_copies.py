"""Leaves out the new stacks of a watched directory whose paths are named like backups. No I/O.

`cp -r shop shop.bak` would otherwise start a second database on the same host folder, within a second.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection
from dataclasses import replace

from stackd.base.errors import Position, Problem
from stackd.gitops.settings.file import SETTINGS_FILE, SourceSettings
from stackd.gitops.settings.patterns import matches, pattern_for
from stackd.gitops.snapshot import SourceSnapshot

_BACKUP_NAME = re.compile(
    r"""
      .+ [._ -] \(? (bak|bkp|old|orig|copy) [\d._ -]* \)?  # shop.bak, shop-old2, shop (copy)
    | .+ \. (backup|save) [\d._-]*                         # but db-backup is a usual name for a stack that makes backups
    | .+ [._-] backup [._-]? \d{4} [\d._-]*                # shop-backup-2030-01-31
    | .+ ~
    """,
    re.IGNORECASE | re.VERBOSE,
)

_BACKUP_SUFFIX = re.compile(r"[_-]*(bak|bkp|old|orig|copy|backup|save)[\d_-]*")
"""The ending that such a path adds to a stack's name. A name has no dots, spaces or parentheses."""


def is_backup_of(copy: str, stack: str) -> bool:
    """Return True if the stack name `copy` is that of a backup of `stack`."""
    return copy.startswith(stack) and _BACKUP_SUFFIX.fullmatch(copy, pos=len(stack)) is not None


def without_backup_copies(snapshot: SourceSnapshot, deployed: Collection[str]) -> SourceSnapshot:
    """Return a snapshot with a warning in place of each such stack, unless it is `deployed` or the settings ask for it."""
    copies = {}
    known = {*deployed, *snapshot.stack_names()}
    for stack in snapshot.stacks:
        name = _backup_name(stack.file)
        if not name or stack.spec.name in deployed or _is_asked_for(stack.file, name, snapshot.settings):
            continue
        may_be_meant = name == stack.spec.name  # such as `s3-copy`, while no stack could be called `shop.bak`
        if not may_be_meant or any(is_backup_of(name, original) for original in known):
            copies[stack.file] = name
    if not copies:
        return snapshot
    return replace(
        snapshot,
        stacks=tuple(stack for stack in snapshot.stacks if stack.file not in copies),
        warnings=(*map(_warning, copies, copies.values()), *snapshot.warnings),
    )


def _backup_name(path: str) -> str:
    """Return the folder, or the file's name without its suffix, that is named like a backup, or ""."""
    names = posixpath.splitext(path)[0].split("/")
    return next(filter(_BACKUP_NAME.fullmatch, names), "")


def _is_asked_for(path: str, name: str, settings: SourceSettings) -> bool:
    """Return True if the settings spell out the name. A wildcard such as `apps/*.yaml` matches a copy by chance."""
    if path in settings.names or any(path in (rules.files or ()) for rules in settings.stacks.values()):
        return True
    return any(name in pattern and matches(pattern, path) for pattern in settings.include)


def _warning(path: str, name: str) -> Problem:
    message = f'{path} is not deployed, because "{name}" is named like a backup'
    hint = f'to deploy it, list "{pattern_for(path)}" under include in {SETTINGS_FILE}; to ignore it, under exclude'
    return Problem("source.stack.backup", message, Position(path), hint, severity="warning")
