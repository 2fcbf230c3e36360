"""Offers a built image as a layout and its layers (`content.layout`), of which the leader reads those that it lacks. Blocks."""

from __future__ import annotations

import hashlib
import json
import logging
import os
import subprocess
import tarfile
import tempfile
import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import ExitStack
from pathlib import Path
from typing import BinaryIO, Protocol

from stackd.agent.builds.layer_store import StoredImage, StoredLayer, find_image
from stackd.api.agent.builds import PIECE_BYTES, ImageContent
from stackd.base.errors import StackdError
from stackd.content.layout import LAYER_PREFIX, Layer, Layout, read_layer, split_archive

log = logging.getLogger(__name__)

REMEMBERED_LAYERS = 1024
SAVE_SECONDS = 1800.0

_CHECK_BYTES = 16 * 1024 * 1024
"""Data written between two looks at the free disk space."""


class ExportedImage(Protocol):
    """An image's `contents`: its layers, and last its layout. An archive that can't be split is the only content."""

    @property
    def contents(self) -> tuple[ImageContent, ...]: ...

    def read(self, digest: str, offset: int) -> bytes:
        """Return a piece of a content. Raises OSError, or StackdError if the disk is full."""

    def close(self) -> None: ...


class LayerDigests(dict[str, ImageContent]):
    """The contents of recent layers by their digests in Docker, so that an unchanged layer is not read at all."""

    def remember(self, digest: str, content: ImageContent) -> None:
        self.pop(digest, None)
        self[digest] = content
        if len(self) > REMEMBERED_LAYERS:
            del self[next(iter(self))]


def export_image(
    image_id: str,
    environment: Mapping[str, str],
    image_root: str,
    scratch: Path,
    known: LayerDigests,
    check_disks: Callable[[], None],
) -> ExportedImage:
    """Export an image without a name, in the cheapest way that the engine allows. Raises StackdError or OSError."""
    with ExitStack() as cleanup:
        spool = cleanup.enter_context(tempfile.TemporaryFile(dir=scratch))
        image: ExportedImage
        try:
            image = _ImageInStore(find_image(Path(image_root), image_id), known, _Spool(spool, check_disks))
        except OSError as error:
            log.info("exporting with docker save, since single layers can't be read: image=%s reason=%s", image_id, error)
            spool.truncate(0)
            image = _SavedImage(image_id, environment, _Spool(spool, check_disks))
        cleanup.pop_all()
        return image


class _Spool:
    """A temporary file that is only appended to, as long as the disk has room."""

    def __init__(self, file: BinaryIO, check_disks: Callable[[], None]) -> None:
        self.file = file
        self._check_disks = check_disks

    def append(self, chunks: Iterable[bytes]) -> int:
        """Append data, and return its offset."""
        offset = self.file.seek(0, os.SEEK_END)
        unchecked = 0
        for chunk in chunks:
            unchecked += self.file.write(chunk)
            if unchecked >= _CHECK_BYTES:
                self._check_disks()
                unchecked = 0
        self.file.flush()
        return offset


class _SavedImage:
    """An image in the archive of `docker save`."""

    def __init__(self, image_id: str, environment: Mapping[str, str], spool: _Spool) -> None:
        _save(image_id, environment, spool)
        self._archive = spool.file
        self._lock = threading.Lock()
        self._layers: dict[str, tuple[int, Layer]] = {}
        self._layout = b""
        layout = split_archive(self._archive)
        if layout is None:
            self._archive.seek(0)
            digest = hashlib.file_digest(self._archive, "sha256").hexdigest()  # type: ignore[call-overload]  # a binary file
            self.contents: tuple[ImageContent, ...] = (ImageContent(digest=digest, size_bytes=self._archive.tell()),)
        else:
            self._layers = {layer.digest: (offset, layer) for offset, layer in layout.placed_layers()}
            self._layout = layout.encoded()
            self.contents = _contents_of(layout)

    def read(self, digest: str, offset: int) -> bytes:
        with self._lock:
            if digest in self._layers:
                return read_layer(self._archive, *self._layers[digest], offset, PIECE_BYTES)
            if self._layout:
                return self._layout[offset : offset + PIECE_BYTES]
            return os.pread(self._archive.fileno(), PIECE_BYTES, offset)

    def close(self) -> None:
        self._archive.close()


def _save(image_id: str, environment: Mapping[str, str], spool: _Spool) -> None:
    command = ["docker", "save", "--", image_id]
    with subprocess.Popen(
        command, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.PIPE, env=dict(environment)
    ) as process:
        assert process.stdout is not None
        assert process.stderr is not None
        output = process.stdout
        timer = threading.Timer(SAVE_SECONDS, process.kill)
        timer.daemon = True
        timer.start()
        try:
            spool.append(iter(lambda: output.read(PIECE_BYTES), b""))
            reason = " ".join(process.stderr.read().decode(errors="replace").split())
            if process.wait():
                raise StackdError("build.failed", f"docker save failed: {reason or 'it was killed, or timed out'}")
        finally:
            timer.cancel()
            process.kill()


class _ImageInStore:
    """An image in Docker's store. A layer is copied from there only if it is new, or if the leader asks for it."""

    def __init__(self, image: StoredImage, known: LayerDigests, spool: _Spool) -> None:
        self._spool = spool
        self._lock = threading.Lock()
        self._layers: dict[str, StoredLayer] = {}
        """The layers by the digests of their contents."""
        self._offsets: dict[str, int] = {}
        contents = {}
        for layer in image.layers:
            content = known.get(layer.digest) or self._copy(layer)
            known.remember(layer.digest, content)
            contents[layer.digest] = content
            self._layers[content.digest] = layer
        layout = _lay_out(image, contents)
        self._layout = layout.encoded()
        self.contents = _contents_of(layout)

    def _copy(self, layer: StoredLayer) -> ImageContent:
        offset = self._spool.append([LAYER_PREFIX])
        self._spool.append(layer.read())
        self._spool.file.seek(offset)
        digest = hashlib.file_digest(self._spool.file, "sha256").hexdigest()  # type: ignore[call-overload]  # a binary file
        self._offsets[digest] = offset
        return ImageContent(digest=digest, size_bytes=self._spool.file.tell() - offset)

    def read(self, digest: str, offset: int) -> bytes:
        if digest not in self._layers:
            return self._layout[offset : offset + PIECE_BYTES]
        size_bytes = next(content.size_bytes for content in self.contents if content.digest == digest)
        with self._lock:
            if digest not in self._offsets:
                self._copy(self._layers[digest])
            return os.pread(self._spool.file.fileno(), min(PIECE_BYTES, size_bytes - offset), self._offsets[digest] + offset)

    def close(self) -> None:
        self._spool.file.close()


def _lay_out(image: StoredImage, contents: Mapping[str, ImageContent]) -> Layout:
    """Return the layout of an archive in the format of `docker save`. `contents` has each layer once, by its digest."""
    config_name = f"{hashlib.sha256(image.config).hexdigest()}.json"
    manifest = [{"Config": config_name, "RepoTags": None, "Layers": [_layer_name(layer.digest) for layer in image.layers]}]
    pending = _tar_file(config_name, image.config) + _tar_file("manifest.json", json.dumps(manifest).encode())
    layers = []
    for digest, content in contents.items():
        size_bytes = content.size_bytes - len(LAYER_PREFIX)
        before = pending + _tar_header(_layer_name(digest), size_bytes)
        layers.append(Layer(before=before, digest=content.digest, size_bytes=size_bytes))
        pending = _tar_padding(size_bytes)
    return Layout(layers=tuple(layers), after=pending + bytes(2 * tarfile.BLOCKSIZE))


def _layer_name(digest: str) -> str:
    return f"{digest.removeprefix('sha256:')}.tar"


def _tar_file(name: str, data: bytes) -> bytes:
    return _tar_header(name, len(data)) + data + _tar_padding(len(data))


def _tar_header(name: str, size_bytes: int) -> bytes:
    header = tarfile.TarInfo(name)
    header.size = size_bytes
    return header.tobuf()


def _tar_padding(size_bytes: int) -> bytes:
    return bytes(-size_bytes % tarfile.BLOCKSIZE)


def _contents_of(layout: Layout) -> tuple[ImageContent, ...]:
    layers = (ImageContent(digest=layer.digest, size_bytes=len(LAYER_PREFIX) + layer.size_bytes) for layer in layout.layers)
    encoded = layout.encoded()
    return (*layers, ImageContent(digest=hashlib.sha256(encoded).hexdigest(), size_bytes=len(encoded)))
