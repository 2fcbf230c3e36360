"""Pure functions that find the path of the database dump that a pre-backup command writes, so that a restore can show it to the
user.

The path is read from the command, which is any shell line, so it may be unknown. It is stored as a tag of the snapshot.
"""

from __future__ import annotations

import posixpath
import shlex
from itertools import pairwise
from string import Template

from msgspec.structs import replace

from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.engine.state.volumes.slot_volumes import is_slot_of
from stackd.spec.stack import ContainerSpec, Mount, MountType

_OUTPUT_WORDS = (">", ">>", "-f", "-o", "--file", "--out", "--output", "--result-file", "--archive", "--rdb", ".backup")


def dump_of(view: View, copy: Volume, command: str) -> str:
    """Return the container path at which the pre-backup `command` writes its database dump into the volume `copy`, or "" if it
    is unknown.
    """
    services = filter(None, (view.service_named(holder.service) for holder in copy.holders))
    containers = [(one.name, row.spec.container) for one in services if (row := view.specs.get(one.spec)) is not None]
    if copy.target:
        anonymous = Mount(type=MountType.VOLUME, source=copy.name, target=copy.target)
        containers = [(name, replace(container, mounts=(anonymous,))) for name, container in containers]
    mounts = (
        (one, mount.source) for name, one in containers for mount in one.mounts if is_slot_of(copy.name, mount.source, name)
    )
    return next(filter(None, (dump_path(command, container, source) for container, source in mounts)), "")


def dump_path(command: str, container: ContainerSpec, volume: str) -> str:
    """Guess the path of the database dump that a shell `command` writes: the last path in it that is inside the container's
    mount of `volume`. If there is none, return the last target of a redirection or an output option as it is written, unless it
    is an absolute path. Otherwise return "".
    """
    words = _words(command)
    roots = tuple(f"{mount.target.rstrip('/')}/" for mount in container.mounts if mount.source == volume)
    environment = dict(entry.partition("=")[::2] for entry in container.env)
    # Only variables that hold a path in the volume are expanded: the others may be passwords.
    folders = {name: value for name, value in environment.items() if f"{value}/".startswith(roots)}
    expanded = (Template(word).safe_substitute(folders) for word in words)
    if inside := [word for word in expanded if posixpath.normpath(word).startswith(roots)]:
        return inside[-1]
    outputs = [word for option, word in pairwise(words) if option in _OUTPUT_WORDS and not word.startswith(("/", "-"))]
    return outputs[-1] if outputs else ""


def _words(command: str) -> list[str]:
    """Split a shell line into words, also inside quoted subcommands and at the `=` of an option."""
    lexer = shlex.shlex(command, posix=True, punctuation_chars=";&|<>")
    lexer.whitespace_split = True
    try:
        words = list(lexer)
    except ValueError:  # unbalanced quotes
        words = command.split()
    return [part.strip("'\"") for word in words for part in word.replace("=", " ").split()]
