"""Stores the large files of a tar archive as content of their own, so that image archives share their layers (design/builds).

A layout has the rest of the archive, and names its layers. Joined, they are the archive again, byte for byte.

A layer's content starts with a prefix. So a layout can't name other content, such as another stack's mounted files, and a
layer's digest can't be derived from the public digests of its image.
"""

from __future__ import annotations

import bisect
import hashlib
import io
import os
import tarfile
from collections.abc import Container, Iterator
from itertools import accumulate
from pathlib import Path
from typing import TYPE_CHECKING, Any, BinaryIO

import msgspec

from stackd.base.errors import StackdError
from stackd.base.records import Record, decoder, encode

if TYPE_CHECKING:  # commands import this module on Windows too, which lacks the store's file locks
    from stackd.content.store import ContentStore

LAYER_PREFIX = b"stackd image layer\n"
_LAYOUT_PREFIX = b"stackd image layout\n"
IMAGE_PREFIXES = (LAYER_PREFIX, _LAYOUT_PREFIX)

MIN_LAYER_BYTES = 32 * 1024
"""Size from which a file is stored by itself. A smaller one isn't worth a request and a sync."""

MAX_LAYOUT_BYTES = 8 * 1024 * 1024
"""Maximum size of a layout, which is read into memory."""

MAX_LAYERS = 1024

_CHUNK_BYTES = 1024 * 1024


class Layer(Record):
    """A large file of an archive. `before` is what lies between the previous layer and this one, and `digest` names the content
    with its prefix.
    """

    before: bytes
    digest: str
    size_bytes: int


class Layout(Record):
    """An archive's `layers` in their order, and the bytes `after` the last."""

    layers: tuple[Layer, ...]
    after: bytes

    @property
    def digests(self) -> tuple[str, ...]:
        return tuple(layer.digest for layer in self.layers)

    def placed_layers(self) -> Iterator[tuple[int, Layer]]:
        """Yield each layer with its offset in the archive."""
        offset = 0
        for layer in self.layers:
            offset += len(layer.before)
            yield offset, layer
            offset += layer.size_bytes

    def encoded(self) -> bytes:
        return _LAYOUT_PREFIX + encode(self)


_decode_layout = decoder(Layout).decode


def split_archive(archive: BinaryIO) -> Layout | None:
    """Return the layout of a seekable archive, or None if it must stay whole, as a compressed one must. Raises OSError."""
    size = archive.seek(0, os.SEEK_END)
    archive.seek(0)
    try:
        with tarfile.open(fileobj=archive, mode="r:") as tar:
            files = [file for file in tar if file.isreg() and not file.issparse() and file.size >= MIN_LAYER_BYTES]
    except tarfile.TarError, ValueError, OverflowError:  # the manager says what is wrong with it
        return None
    if not files or size - sum(file.size for file in files) > MAX_LAYOUT_BYTES // 2:
        return None
    layers = []
    archive.seek(0)
    for file in files:
        before = archive.read(file.offset_data - archive.tell())
        digest = hashlib.sha256(LAYER_PREFIX)
        for done in range(0, file.size, _CHUNK_BYTES):
            digest.update(archive.read(min(_CHUNK_BYTES, file.size - done)))
        layers.append(Layer(before=before, digest=digest.hexdigest(), size_bytes=file.size))
    layout = Layout(layers=tuple(layers), after=archive.read())
    return layout if _is_within_limits(layout) else None


def read_layer(archive: BinaryIO, offset: int, layer: Layer, start: int, size: int) -> bytes:
    """Return up to `size` bytes of a layer's content from `start`. The layer lies at `offset` in `archive`."""
    prefix = LAYER_PREFIX[start : start + size]
    done = max(start - len(LAYER_PREFIX), 0)
    archive.seek(offset + done)
    return prefix + archive.read(min(size - len(prefix), layer.size_bytes - done))


def read_layout(path: Path) -> Layout | None:
    """Return the layout in a stored file, or None if it is other content. Raises StackdError("image.archive.bad")."""
    with open(path, "rb") as file:
        if file.read(len(_LAYOUT_PREFIX)) != _LAYOUT_PREFIX:
            return None
        data = file.read(MAX_LAYOUT_BYTES)
    try:
        layout: Layout = _decode_layout(data)
    except msgspec.DecodeError as error:
        raise _invalid_layout(str(error)) from error
    if not _is_within_limits(layout):
        raise _invalid_layout("it has too many layers, or repeats one")
    return layout


def stored_layout(store: ContentStore, digest: str) -> Layout:
    """Return the layout with this digest. Raises NotFound("content.missing") or StackdError("image.archive.bad")."""
    layout = read_layout(store.path(digest))
    if layout is None:
        raise _invalid_layout(f"content {digest[:12]} is something else")
    return layout


def open_joined(store: ContentStore, layout: Layout, absent: Container[str] = ()) -> BinaryIO:
    """Open the archive that a layout describes. The layers with the digests `absent` read as zeros.

    Raises NotFound("content.missing"), or StackdError("image.archive.bad") if some content isn't the layer that it should be.
    """
    parts: list[tuple[int, bytes | Path | None]] = []
    for layer in layout.layers:
        parts.append((len(layer.before), layer.before))
        parts.append((layer.size_bytes, None if layer.digest in absent else _checked_path(store, layer)))
    parts.append((len(layout.after), layout.after))
    return io.BufferedReader(_JoinedFile(parts))


class _JoinedFile(io.RawIOBase):
    """A read-only file made of parts, each with its size: bytes, the content of a layer, or None for zeros."""

    def __init__(self, parts: list[tuple[int, bytes | Path | None]]) -> None:
        self._parts = parts
        self._ends = list(accumulate(size for size, _ in parts))
        self._position = 0

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        origins = {os.SEEK_SET: 0, os.SEEK_CUR: self._position, os.SEEK_END: self._ends[-1]}
        self._position = origins[whence] + offset
        return self._position

    def readinto(self, buffer: Any) -> int:
        index = bisect.bisect_right(self._ends, self._position)
        if index == len(self._parts):
            return 0
        part_size, source = self._parts[index]
        start = self._position - (self._ends[index] - part_size)
        target = memoryview(buffer)
        size = min(len(target), part_size - start)
        if source is None:
            data = bytes(size)
        elif isinstance(source, bytes):
            data = source[start : start + size]
        else:
            with open(source, "rb", buffering=0) as file:
                data = os.pread(file.fileno(), size, len(LAYER_PREFIX) + start)
        target[: len(data)] = data
        self._position += len(data)
        return len(data)


def _checked_path(store: ContentStore, layer: Layer) -> Path:
    path = store.path(layer.digest)
    with open(path, "rb") as file:
        prefix = file.read(len(LAYER_PREFIX))
    if prefix != LAYER_PREFIX or path.stat().st_size != len(prefix) + layer.size_bytes:
        raise _invalid_layout(f"content {layer.digest[:12]} is not a layer of {layer.size_bytes} bytes")
    return path


def _is_within_limits(layout: Layout) -> bool:
    """Return True unless a layout repeats a layer, which would let a small upload stand for a huge archive, or has too many."""
    return len(set(layout.digests)) == len(layout.layers) <= MAX_LAYERS


def _invalid_layout(reason: str) -> StackdError:
    return StackdError("image.archive.bad", f"invalid layout of an image archive: {reason}", hint="push the image again")
