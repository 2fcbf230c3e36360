"""The differences between two versions of a service, as `stackd plan` shows them: fields, and lines of files."""

from __future__ import annotations

import difflib
import posixpath
from collections.abc import Callable, Iterator, Mapping
from itertools import islice

import msgspec
from msgspec.structs import replace

from stackd.api.views import FileChangeView
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.spec.diff.changes import changed_fields
from stackd.spec.stack import TaskSpec
from stackd.spec.stack.redact import HIDDEN, HIDDEN_NEW, redact_settings

MAX_FILES_SHOWN = 20
MAX_LINES_SHOWN = 40
MAX_LINE_LENGTH = 200
MAX_COMPARED_LINES = 3000
"""Maximum number of lines of a file whose changes are shown. difflib takes quadratic time."""

Change = tuple[str, str, str]
"""A field of a service with its old and new value, as `spec.diff.changes.changed_fields` returns it."""

ReadArchive = Callable[[str], Mapping[str, bytes] | None]
"""Returns the files, by path, of the mounted archive with a digest, or None if this manager doesn't have it."""


def spec_of(view: View, service: Service) -> TaskSpec | None:
    return row.spec if (row := view.specs.get(service.spec)) else None


def spec_changes(old: TaskSpec | None, new: TaskSpec | None) -> list[Change]:
    """Return the changed fields of a task spec, without the counter of forced updates, which no stack file sets."""
    changes = changed_fields(old, new)
    return [one for one in changes if one[0] != "force"] or changes


def redacted_changes(old: TaskSpec, new: TaskSpec) -> list[Change]:
    """Return the same fields as `spec_changes`, without the values of either spec that a viewer may not see. The planner of
    a commit masks its commands afterwards.
    """
    shown = {field: (was, will) for field, was, will in changed_fields(redact_settings(old), redact_settings(new))}
    shown["container.env"] = _differing_variables(old, new, HIDDEN), _differing_variables(new, old, HIDDEN_NEW)
    return [(field, *shown.get(field, (HIDDEN, HIDDEN))) for field, _, _ in spec_changes(old, new)]


def _differing_variables(spec: TaskSpec, other: TaskSpec, value: str) -> str:
    names = (one.partition("=")[0] for one in spec.container.env if one not in other.container.env)
    return msgspec.json.encode([f"{name}={value}" for name in names]).decode()


def file_changes(
    before: View, after: View, old: TaskSpec, new: TaskSpec, read_archive: ReadArchive, *, lines: bool
) -> tuple[FileChangeView, ...]:
    """Return the configs and mounted files whose content differs between two specs. Without `lines`, only name them."""
    found = [
        FileChangeView(path=path, summary=summary, lines=diff if lines else ())
        for path, was, will in islice(_changed_files(before, after, old, new, read_archive), MAX_FILES_SHOWN + 1)
        for summary, diff in (_compare(was, will),)
    ]
    if len(found) > MAX_FILES_SHOWN:
        found[-1] = FileChangeView(path="more files", summary="changed")
    return tuple(found)


def _changed_files(
    before: View, after: View, old: TaskSpec, new: TaskSpec, read_archive: ReadArchive
) -> Iterator[tuple[str, bytes | None, bytes | None]]:
    """Yield the path in the container and both contents of each changed file. Both are None if they are unknown."""
    configs = {ref.target: before.blobs.get(ref.digest) for ref in old.container.configs}
    for ref in new.container.configs:
        was, will = configs.get(ref.target), after.blobs.get(ref.digest)
        if was is not None and will is not None and was.digest != will.digest and not (was.sealed or will.sealed):
            yield ref.target, was.data, will.data
    archives = {mount.target: mount.content for mount in old.container.mounts if mount.content}
    for mount in new.container.mounts:
        if not mount.content or archives.get(mount.target, mount.content) == mount.content:
            continue
        old_files, new_files = read_archive(archives[mount.target]), read_archive(mount.content)
        if old_files is None or new_files is None or old_files == new_files:
            yield mount.target, None, None
            continue
        for path in sorted(old_files.keys() | new_files.keys()):
            if old_files.get(path) != new_files.get(path):
                yield posixpath.normpath(posixpath.join(mount.target, path)), old_files.get(path), new_files.get(path)


def _compare(was: bytes | None, will: bytes | None) -> tuple[str, tuple[str, ...]]:
    """Return a summary of the change of a file, and its removed and added lines as in a unified diff."""
    if will is None:
        return ("changed" if was is None else "removed"), ()
    summary = "added" if was is None else "changed"
    old, new = ((data or b"").decode(errors="replace").splitlines() for data in (was, will))
    if b"\0" in will or b"\0" in (was or b"") or max(len(old), len(new)) > MAX_COMPARED_LINES:
        return f"{summary} (binary or too large to compare)", ()
    diff = [line[:MAX_LINE_LENGTH] for line in islice(difflib.unified_diff(old, new, n=0, lineterm=""), 2, None)]
    more = (f"and {len(diff) - MAX_LINES_SHOWN} more lines",) if len(diff) > MAX_LINES_SHOWN else ()
    return summary, (*diff[:MAX_LINES_SHOWN], *more)


def without_file_contents(old: TaskSpec, new: TaskSpec) -> TaskSpec:
    """Return the spec `old` with the file contents of `new`, so that a changed file is not reported a second time as a changed
    field.
    """
    archives = {mount.target: mount for mount in new.container.mounts if mount.content}
    mounts = tuple(
        replace(mount, content=other.content, size_bytes=other.size_bytes)
        if mount.content and (other := archives.get(mount.target))
        else mount
        for mount in old.container.mounts
    )
    return replace(old, container=replace(old.container, mounts=mounts))
