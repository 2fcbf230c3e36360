"""Leaves out the new stacks of a watched directory whose paths are named like backups. No I/O.

`cp -r shop shop.bak` would otherwise start a second database on the same host folder, within a second.
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Collection, Sequence, Set
from dataclasses import replace

from stackd.base.errors import Position, Problem
from stackd.gitops.settings.file import SETTINGS_FILE, SourceSettings
from stackd.gitops.settings.patterns import matches, pattern_for
from stackd.gitops.snapshot import SourceSnapshot
from stackd.spec.load import LoadedStack

_BACKUP_NAME = re.compile(
    r"""
      .+ [._ -] \(? (bak|bkp|old|orig|copy) [\d._ -]* \)?  # shop.bak, shop-old2, shop (copy)
    | .+ \. (backup|save) [\d._-]*                         # but db-backup is a usual name for a stack that makes backups
    | .+ [._-] backup [._-]? \d{4} [\d._-]*                # shop-backup-2030-01-31
    | .+ ~
    """,
    re.IGNORECASE | re.VERBOSE,
)

_PLAIN_NAME = re.compile(r"[\w-]+")
"""A name that a stack could have. `shop.bak` is a backup even after `shop` is gone."""

_BACKUP_SUFFIX = re.compile(r"[_-]*(bak|bkp|old|orig|copy|backup|save)[\d_-]*")
"""The ending that such a path adds to a stack's name. A name has no dots, spaces or parentheses."""


def is_backup_of(copy: str, stack: str) -> bool:
    """Return True if the stack name `copy` is that of a backup of `stack`."""
    return copy.startswith(stack) and _BACKUP_SUFFIX.fullmatch(copy, pos=len(stack)) is not None


def without_backup_copies(snapshot: SourceSnapshot, deployed: Collection[str]) -> SourceSnapshot:
    """Return a snapshot with a warning in place of each such stack, unless it is `deployed` or the settings ask for it."""
    copies = {}
    known = {*deployed, *snapshot.stack_names()}
    paths = [*(stack.file for stack in snapshot.stacks), *(stack.file for stack in snapshot.broken)]
    for stack in snapshot.stacks:
        if stack.spec.name in deployed:
            continue
        name = _backup_name(stack, known, paths)
        if name and not _is_asked_for(stack.file, name, snapshot.settings):
            copies[stack.file] = name
    if not copies:
        return snapshot
    return replace(
        snapshot,
        stacks=tuple(stack for stack in snapshot.stacks if stack.file not in copies),
        warnings=(*map(_warning, copies, copies.values(), strict=True), *snapshot.warnings),
    )


def _backup_name(stack: LoadedStack, known: Set[str], paths: Sequence[str]) -> str:
    """Return the folder of a stack, or its file's name without the suffix, that is a backup, or "".

    A name that may be meant, such as `s3-copy`, needs its original: another stack's name, or a path beside it.
    """
    names = _names_in(stack.file)
    for depth, name in enumerate(names):
        if not _BACKUP_NAME.fullmatch(name):
            continue
        if not _PLAIN_NAME.fullmatch(name):
            return name
        beside = {other[depth] for other in map(_names_in, paths) if other[depth:] and other[:depth] == names[:depth]}
        if any(is_backup_of(name.lower(), original.lower()) for original in beside | (known - {stack.spec.name})):
            return name
    return ""


def _names_in(path: str) -> list[str]:
    return posixpath.splitext(path)[0].split("/")


def _is_asked_for(path: str, name: str, settings: SourceSettings) -> bool:
    """Return True if the settings spell out the name. A wildcard such as `apps/*.yaml` matches a copy by chance."""
    if path in settings.names or any(path in (rules.files or ()) for rules in settings.stacks.values()):
        return True
    return any(name in pattern and matches(pattern, path) for pattern in settings.include)


def _warning(path: str, name: str) -> Problem:
    message = f'{path} is not deployed, because "{name}" is named like a backup'
    hint = f'to deploy it, list "{pattern_for(path)}" under include in {SETTINGS_FILE}; to ignore it, under exclude'
    return Problem("source.stack.backup", message, Position(path), hint, severity="warning")
