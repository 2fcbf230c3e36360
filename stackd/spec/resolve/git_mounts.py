"""Resolves the relative bind mounts of a stack that comes from git, and so has no directory on the nodes.

A file, or a directory that no service writes to, is sent to the nodes and mounted read-only, so it follows the commit. A
directory that a service writes to (`./data:/data`) becomes a named volume, into which the node merges the directory's files
(`agent.git_folders`).
"""

from __future__ import annotations

import posixpath
import re
from collections.abc import Callable

from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import Located, MountDocument, StackDocument
from stackd.spec.files import Packed, PathKind
from stackd.spec.hazards import Hazard
from stackd.spec.names import name_of, scoped
from stackd.spec.stack import Mount, MountType
from stackd.spec.syntax.shorthand import MAX_OBJECT_NAME
from stackd.spec.volumes.host_paths import is_relative
from stackd.spec.volumes.mount_targets import is_database_file

DATABASE_FILE = "spec.mount.database_file"

_FILE_NAME = re.compile(r".*\.(?:cfg|cnf|conf|crt|db|env|ini|json|key|log|pem|php|py|sh|sock|sqlite3?|toml|txt|xml|ya?ml)")
"""Matches a bind mount source that looks like a file name.

If such a path is missing from the commit, replacing it with an empty volume would only hide the mistake.
"""


class GitMounts:
    """Resolves the relative bind mounts of one stack. `pack` archives a path of the commit, and `kind_of` says what is
    there.
    """

    def __init__(
        self,
        document: StackDocument,
        stack: str,
        problems: PathProblems,
        pack: Callable[[str], Packed],
        kind_of: Callable[[str], PathKind],
    ) -> None:
        self._stack = stack
        self._problems = problems
        self._pack = pack
        self._kind_of = kind_of
        mounts = [item.value for service in document.services.values() for item in service.volumes]
        mounted = {one.source for one in mounts if one.type == MountType.VOLUME}
        self._owners = {name_of(stack, key, one): f"volumes.{key}" for key, one in document.volumes.items() if key in mounted}
        """The named volume or bind-mounted directory that uses each volume name, for detecting name collisions."""
        self._written = {
            posixpath.normpath(one.source)
            for one in mounts
            if one.type == MountType.BIND and is_relative(one.source) and not one.read_only
        }

    def resolve(self, mount: Mount, said: Located[MountDocument]) -> Mount:
        """Return the mount to use for the relative bind mount `mount`. After reporting an error, return it unchanged."""
        path = posixpath.normpath(mount.source)
        top = self._written_top(path)
        try:
            kind = self._kind_of(path) if top else None
            if top is None or kind is PathKind.FILE or (kind is PathKind.MISSING and is_file_name(path)):
                if not mount.read_only:
                    self._report_written_file(mount, said)
                return with_packed_content(mount, path, self._pack(mount.source))
            return self._volume(mount, path, top)
        except StackdError as error:
            self._problems.error_at(error.code, f"{said.path}: {error.message}", said, error.hint, subject=error.subject)
            return mount

    def _report_written_file(self, mount: Mount, said: Located[MountDocument]) -> None:
        """Most such files are only read, but a database whose writes fail can leave a service looking healthy."""
        message = f'{said.path}: "{mount.source}" is a file from git, so it is mounted read-only'
        if not (is_database_file(mount.source) or is_database_file(mount.target)):
            hint = "if the service writes to the file, mount the file's directory instead"
            self._problems.warning("spec.mount.read_only", message, said.path, hint)
            return
        choices = (
            "if the service writes to it, mount a directory that contains it, such as `./data:/data`, and use the file there",
            "if it only reads it, add `:ro`",
        )
        message = f"the database at {mount.target} is a file from git, so every write to it would fail"
        self._problems.hazard(Hazard(code=DATABASE_FILE, subject=mount.target, message=message, choices=choices, key=said.path))

    def _written_top(self, path: str) -> str | None:
        """Return the outermost directory that contains or equals `path` and that a service mounts as writable, or None.

        A mount of the stack's own directory or of one of its parents doesn't make the paths inside it count as writable.
        """
        parts = path.split("/")
        above = ("/".join(parts[:length]) for length in range(1, len(parts)) if parts[length - 1] != "..")
        return next((one for one in (*above, path) if one in self._written), None)

    def _volume(self, mount: Mount, path: str, top: str) -> Mount:
        name = volume_name(self._stack, top)
        if (owner := self._owners.setdefault(name, _shown(top))) != _shown(top):
            message = f'"{_shown(top)}" would become the volume {name}, which is already the name of {owner}'
            raise StackdError(
                "spec.mount.relative_in_git", message, hint="rename the directory, or mount a named volume instead"
            )
        seed = self._pack(top) if self._kind_of(top) is PathKind.FOLDER else Packed("", 0)
        return Mount(
            type=MountType.VOLUME,
            source=name,
            target=mount.target,
            read_only=mount.read_only,
            subpath=path[len(top) + 1 :],
            content=seed.digest,
            size_bytes=seed.size_bytes,
            seeded_from=_shown(top),
        )


def is_file_name(path: str) -> bool:
    return _FILE_NAME.fullmatch(path) is not None


def volume_name(stack: str, path: str) -> str:
    """Return the name of the volume that replaces the normalized relative path `path`: `shop_data` for `data`."""
    words = ["parent" if part == ".." else "project" if part == "." else part for part in path.split("/")]
    return scoped(stack, re.sub(r"[^a-zA-Z0-9._-]", "-", "-".join(words))[-MAX_OBJECT_NAME:])


def _shown(path: str) -> str:
    return path if path.startswith("..") else f"./{path}"


def with_packed_content(mount: Mount, path: str, packed: Packed) -> Mount:
    """Return `mount` changed to use `packed`, an archive of git repository files that nodes download, instead of a host path.
    `path` is the mount's source as written, relative to the stack file's directory.
    """
    return replace(
        mount, source=_shown(posixpath.normpath(path)), read_only=True, content=packed.digest, size_bytes=packed.size_bytes
    )
