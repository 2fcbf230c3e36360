"""The form in which a reading of a directory travels between managers, and its reader on the leader. No I/O."""

from __future__ import annotations

import json
import posixpath
import threading
from collections.abc import Mapping
from typing import NamedTuple

import msgspec

from stackd.base.errors import StackdError
from stackd.gitops.reader import StackReader
from stackd.gitops.sources.missing_files import FileVersion, Reading
from stackd.gitops.trees.directory_copy import CopiedEnvironment, CopiedTree, TreeCopy, digest_of

MAX_COPY_BYTES = 256 * 1024 * 1024
"""Maximum size of the files that a directory's stacks read, if another manager leads. Both keep them in memory."""


class Listing(msgspec.Struct, frozen=True):
    """Everything that a reading depends on, except the contents of files."""

    tree: TreeCopy
    variables: dict[str, str | None]
    versions: dict[str, FileVersion]


class CopiedReading(NamedTuple):
    """Contents by digest, one of which is the encoded `Listing`. A manager fetches only those that it lacks."""

    listing: str
    contents: Mapping[str, bytes]


def pack_reading(listing: Listing, contents: Mapping[str, bytes]) -> CopiedReading:
    """Encode a reading. Raises StackdError `source.too_large`."""
    encoded = json.dumps(msgspec.to_builtins(listing)).encode()  # msgspec rejects names that aren't UTF-8
    if len(encoded) + sum(map(len, contents.values())) > MAX_COPY_BYTES:
        message = f"cannot send {listing.tree.root} to the leader: its stacks read more than {MAX_COPY_BYTES >> 20} MiB"
        raise StackdError("source.too_large", message, hint="divide the directory among several sources")
    digest = digest_of(encoded)
    return CopiedReading(digest, {**contents, digest: encoded})


class CopyReader:
    """Loads the stacks of successive copies, and parses only what has changed. The arguments are those of `StackReader`."""

    def __init__(self, *, key: bytes) -> None:
        self.contents: Mapping[str, bytes] = {}
        """The contents that the last copy needed."""
        self._key = key
        self._variables: Mapping[str, str | None] = {}
        self._reader: StackReader | None = None
        self._lock = threading.Lock()  # the thread of a cancelled poll may still be reading

    def read(self, copy: CopiedReading) -> Reading:
        """Return what the directory's own manager has read. Raises NotCopied."""
        listing = msgspec.convert(json.loads(copy.contents[copy.listing]), Listing)
        needed = {copy.listing, *(file.digest for file in listing.tree.files if file.digest)}
        with self._lock:
            self.contents = {digest: copy.contents[digest] for digest in needed}
            if self._reader is None or listing.variables != self._variables:
                self._variables = listing.variables
                self._reader = StackReader(CopiedEnvironment(listing.variables), key=self._key)
            result = self._reader.read(CopiedTree(listing.tree, self.contents), posixpath.basename(listing.tree.root))
            return Reading(result.snapshot(result.digest), self._reader.inputs(), listing.versions)
