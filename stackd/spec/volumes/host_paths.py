"""Resolves the source of a bind mount to a path on the host."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping

from stackd.base.errors import StackdError
from stackd.spec.syntax.mounts import is_windows_path


def is_relative(source: str) -> bool:
    """Return True if a bind mount's source is relative to the project directory."""
    return not (source.startswith(("~", "/", "\\")) or is_windows_path(source))


def host_path(source: str, directory: str | None, environment: Mapping[str, str]) -> str:
    """Return the absolute host path of `source`.

    `~` is the deploying user's home. A relative path is resolved against `directory`, which is None for a stack from git.
    Raises StackdError `spec.mount.home` or `spec.mount.relative_in_git`.
    """
    if source.startswith("~"):
        home = environment.get("HOME", "")
        is_own = source[1:2] in ("", "/")
        if not (home and is_own):
            message = f'cannot expand the home directory in "{source}"'
            raise StackdError("spec.mount.home", message, hint="use an absolute path", subject="HOME" if is_own else "")
        return home + source[1:]
    if not is_relative(source):
        return source
    if directory is None:
        message = f'"{source}" is a relative path, but a stack from git has no directory on the node'
        hint = "use a config for a small file, a named volume for data, or an absolute path on the node"
        raise StackdError("spec.mount.relative_in_git", message, hint=hint)
    return posixpath.normpath(posixpath.join(directory, source))
