"""The files that `.stackd.yaml` lists under `variables`, as they were last read."""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass, field, replace

from stackd.gitops.parsed_file import FileState, ParsedFile, RecordingTreeFiles
from stackd.gitops.settings.file import SourceSettings
from stackd.gitops.settings.shared_files import SharedFiles, read_shared_files
from stackd.gitops.snapshot import TreeFiles


@dataclass(frozen=True, slots=True)
class SharedFileCache:
    """The shared files, and the state of each when it was read."""

    files: SharedFiles = field(default_factory=dict)
    seen: Mapping[str, FileState] = field(default_factory=dict)

    @classmethod
    def read(cls, settings: SourceSettings, files: TreeFiles, key: bytes) -> SharedFileCache:
        recorder = RecordingTreeFiles(files, key)
        return cls(read_shared_files(settings, recorder), recorder.seen)

    def is_current(self, files: TreeFiles) -> bool:
        return all(seen.fingerprint and seen.fingerprint == files.fingerprint(path) for path, seen in self.seen.items())

    def carried_over(self, parsed: ParsedFile) -> ParsedFile | None:
        """Return a stack that was loaded with earlier versions of the files as these would load it, or None if that takes a
        new load.
        """
        if parsed.stack is None:
            return None
        files = tuple(self.files[earlier.path] for earlier in parsed.stack.shared_files)
        if files == parsed.stack.shared_files:
            return parsed
        if not parsed.shared_reads or not all(variables.reads_the_same_in(files) for variables in parsed.shared_reads):
            return None
        return replace(parsed, stack=replace(parsed.stack, shared_files=files))
