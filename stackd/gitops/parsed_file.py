"""The cached result of loading one stack file, with a record of what the load has read."""

from __future__ import annotations

import hashlib
import posixpath
from collections.abc import Mapping, Sequence, Set
from dataclasses import dataclass, field
from functools import cached_property

from stackd.base.errors import Problem, StackdError
from stackd.gitops.layout.discovery import StackFile
from stackd.gitops.layout.not_stacks import LoadOutcome
from stackd.gitops.snapshot import Packer, TreeFiles
from stackd.spec.env.encrypted_variables import ENCRYPTED_SUFFIX
from stackd.spec.files import Packed, PathKind
from stackd.spec.load import LoadedStack
from stackd.spec.load_context import SharedReads


@dataclass(frozen=True, slots=True)
class FileState:
    """The state of a file when it was read. `fingerprint` (stat data or a git blob ID) detects changes cheaply, and `digest` is
    a hash of the content.
    """

    fingerprint: str | None
    digest: str


@dataclass(frozen=True)
class ParsedFile:
    """The cached result of loading one stack file, with all files read for it. `packed` holds the archives of its bind mounts
    (None if archiving failed), and `kinds` what was at the writable ones. `text` and `warnings` are kept after errors.
    """

    file: StackFile
    stack: LoadedStack | None
    problems: tuple[Problem, ...]
    seen: Mapping[str, FileState] = field(default_factory=dict)
    variables_used: frozenset[str] = frozenset()
    packed: Mapping[str, Packed | None] = field(default_factory=dict)
    kinds: Mapping[str, PathKind | None] = field(default_factory=dict)
    text: bytes = b""
    warnings: tuple[Problem, ...] = ()
    shared_reads: Sequence[SharedReads] = ()

    @cached_property
    def outcome(self) -> LoadOutcome:
        reads = {posixpath.normpath(posixpath.join(self.file.folder, path)) for path in self.seen}
        return LoadOutcome.of(self.stack is not None, self.problems, reads)

    @cached_property
    def file_digests(self) -> bytes:
        """Return the paths and hashes of the files read for this stack, encoded as input for the hash of the whole
        repository.
        """
        lines = (f"{self.file.path}\0{path}\0{seen.digest}\0" for path, seen in sorted(self.seen.items()) if seen.digest)
        return "".join(lines).encode(errors="surrogateescape")

    @cached_property
    def _fingerprints(self) -> tuple[str | None, ...]:
        return tuple(seen.fingerprint for seen in self.seen.values())

    def may_depend_on(self, edits: Set[str]) -> bool:
        """Return True if this cached stack may be affected by file edits. `edits` has the fingerprints that the files had
        before.
        """
        return bool(self.packed) or self.stack is None or not edits.isdisjoint(self._fingerprints)

    def is_current(self, files: TreeFiles) -> bool:
        packer = files.packer
        return (
            all(seen.fingerprint and seen.fingerprint == files.fingerprint(path) for path, seen in self.seen.items())
            and all(packed and packer and packer.is_current(path, packed) for path, packed in self.packed.items())
            and all(packer and _has_kind(packer, path, kind) for path, kind in self.kinds.items())
        )


def _has_kind(packer: Packer, path: str, kind: PathKind | None) -> bool:
    try:
        return packer.kind_of(path) is kind
    except StackdError:
        return False


class RecordingTreeFiles:
    """Wraps file access and records each file read, to track the dependencies of a parsed stack."""

    def __init__(self, files: TreeFiles, key: bytes) -> None:
        self._files = files
        self._key = key
        self.seen: dict[str, FileState] = {}
        self.packed: dict[str, Packed | None] = {}
        self.kinds: dict[str, PathKind | None] = {}

    @property
    def directory(self) -> str | None:
        return self._files.directory

    @property
    def can_pack(self) -> bool:
        return self._files.packer is not None

    def text(self, name: str) -> bytes:
        # Take the fingerprint before reading, so that a concurrent change is detected at the next poll.
        fingerprint = self._files.fingerprint(name)
        self._note(name, None, b"")  # if reading fails, the next poll tries again
        data = self._files.text(name)
        self._note(name, fingerprint, data)
        return data

    def read(self, path: str) -> bytes:
        fingerprint = self._files.fingerprint(path)
        try:
            data = self._files.read(path)
        except StackdError as exc:
            self._note(path, fingerprint, exc.code.encode())
            if path.endswith(ENCRYPTED_SUFFIX):  # the stored labels of directories don't count a missing encrypted copy
                self.seen[path] = FileState(fingerprint, "")
            raise
        self._note(path, fingerprint, data)
        return data

    def pack(self, path: str) -> Packed:
        assert self._files.packer is not None
        self.packed[path] = None
        packed = self.packed[path] = self._files.packer.pack(path)
        return packed

    def kind_of(self, path: str) -> PathKind:
        assert self._files.packer is not None
        self.kinds[path] = None
        kind = self.kinds[path] = self._files.packer.kind_of(path)
        return kind

    def is_missing(self, path: str) -> bool:
        return self._files.is_missing(path)

    def _note(self, path: str, fingerprint: str | None, data: bytes) -> None:
        self.seen[path] = FileState(fingerprint, hashlib.blake2b(data, digest_size=16, key=self._key).hexdigest())
