"""The grace period for files that vanish from a watched directory, as they do while a tool deletes and then copies them. Pure.

A stack keeps its last definition while its file, or one that it has read, is missing. It also does while one of its services is
missing, because a file that is half written can be valid. Other stacks change without delay.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterable, Mapping, Set
from dataclasses import replace
from typing import NamedTuple

from stackd.gitops.settings.file import SETTINGS_FILE
from stackd.gitops.snapshot import SourceSnapshot
from stackd.spec.load import LoadedStack


class FileVersion(NamedTuple):
    """Identifies a file's content. It survives a rename."""

    inode: int
    modified_ns: int


class Reading(NamedTuple):
    """A snapshot, the paths that each stack file has read (`inputs`), and the versions of those that exist."""

    snapshot: SourceSnapshot
    inputs: Mapping[str, Set[str]]
    files: Mapping[str, FileVersion]


class MissingFiles:
    """Completes each reading of a directory with the stacks whose files or services are missing, for `grace_seconds`."""

    def __init__(self, grace_seconds: float) -> None:
        self._grace_seconds = grace_seconds
        self._last = Reading(SourceSnapshot(""), {}, {})
        self._deadlines: dict[str, float] = {}
        self._service_deadlines: dict[tuple[str, str], float] = {}
        self._loaded: dict[str, LoadedStack] = {}
        """The last accepted definition of each stack. It outlasts an error in the file, as when that is still empty."""

    def next_deadline(self, now: float) -> float | None:
        deadlines = (*self._deadlines.values(), *self._service_deadlines.values())
        return min((at for at in deadlines if at > now), default=None)

    def accept(self, reading: Reading) -> SourceSnapshot:
        """Take a reading as it is, so that its missing files and services count as deleted."""
        self._remember(reading)
        self._deadlines = {}
        self._service_deadlines = {}
        return reading.snapshot

    def complete(self, reading: Reading, now: float) -> SourceSnapshot:
        """Return the snapshot to deploy for a new reading."""
        last, found = self._last, reading.snapshot
        renamed = {version for path, version in reading.files.items() if path not in last.files}
        missing = (path for path, version in last.files.items() if path not in reading.files and version not in renamed)
        self._deadlines = {path: self._deadlines.get(path, now + self._grace_seconds) for path in missing}
        gone = self._missing_services(found)
        self._service_deadlines = {key: self._service_deadlines.get(key, now + self._grace_seconds) for key in gone}
        if found.problems:
            return found
        shortened = {stack for (stack, _), deadline in self._service_deadlines.items() if deadline > now}
        away = {path for path, deadline in self._deadlines.items() if deadline > now}
        kept = {
            one.spec.name: one
            for one in last.snapshot.stacks
            if not away.isdisjoint(last.inputs[one.file])
            if one.file in away or reading.files.get(one.file) == last.files.get(one.file)  # an edit may drop a reference
        }
        kept |= {one.spec.name: one for one in last.snapshot.stacks if one.spec.name in shortened}
        if not kept and not shortened and SETTINGS_FILE not in away:
            return self.accept(reading)
        files = {one.file for one in kept.values()}
        others = (one for one in found.stacks if one.spec.name not in kept and one.file not in files)
        merged = replace(
            found,
            label=hashlib.blake2b(f"{found.label} {last.snapshot.label}".encode(), digest_size=16).hexdigest(),
            stacks=(*others, *kept.values()),
            broken=tuple(one for one in found.broken if one.file not in files),
        )
        # A new service may be one that was moved. Its volumes and host names are handed over only if the old one goes with it.
        may_have_moved = not _services(merged.stacks) <= _services(last.snapshot.stacks)
        # A stack that had an error in the last snapshot isn't among the kept ones. Only that snapshot leaves it as it is.
        is_complete = SETTINGS_FILE not in away and shortened <= kept.keys()
        if is_complete and not may_have_moved and _specs(merged) != _specs(last.snapshot):
            inputs = {file: last.inputs[file] for file in files}
            versions = {path: last.files[path] for paths in inputs.values() for path in paths if path in last.files}
            self._remember(Reading(merged, {**reading.inputs, **inputs}, {**reading.files, **versions}))
        return replace(self._last.snapshot, without_grace=lambda: self.accept(reading))

    def _remember(self, reading: Reading) -> None:
        self._last = reading
        self._loaded = {name: stack for name, stack in self._loaded.items() if stack.file in reading.files}
        self._loaded |= {stack.spec.name: stack for stack in reading.snapshot.stacks}

    def _missing_services(self, found: SourceSnapshot) -> set[tuple[str, str]]:
        """Return the services, each after its stack, that the stacks in `found` have lost."""
        earlier = (stack for name, stack in self._loaded.items() if name in found.stack_names())
        return _services(earlier) - _services(found.stacks)


def _services(stacks: Iterable[LoadedStack]) -> set[tuple[str, str]]:
    return {(one.spec.name, service.name) for one in stacks for service in one.spec.services}


def _specs(snapshot: SourceSnapshot) -> Mapping[str, object]:
    return {one.spec.name: one.spec for one in snapshot.stacks}
