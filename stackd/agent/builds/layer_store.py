"""Reads single layers from the files of Docker's image stores. All functions block.

The engine's only way to export a layer is `docker save`, which copies all the others too, at several CPU seconds for 300 MB.
Everything read here is checked against its digest, so a store that differs causes an error and never a wrong image.
"""

from __future__ import annotations

import base64
import gzip
import hashlib
import os
import stat
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import msgspec

from stackd.images.model import ImageConfig, Manifest, parse_json

_CHUNK_BYTES = 1024 * 1024
_FILE = 1


class UnreadableStore(OSError):
    """The store's files are not what was expected."""


class _TarEntry(msgspec.Struct):
    """The content of a file, by its name, or else raw bytes of the archive in `payload`."""

    type: int
    name: str = ""
    name_raw: str = ""
    size: int = 0
    payload: str | None = None


_decode_entry = msgspec.json.Decoder(_TarEntry).decode


class StoredLayer(NamedTuple):
    """A layer's `digest`, and a function that yields its data. That may be used only after the iteration has ended."""

    digest: str
    read: Callable[[], Iterator[bytes]]


class StoredImage(NamedTuple):
    config: bytes
    layers: list[StoredLayer]


def find_image(image_root: Path, image_id: str) -> StoredImage:
    """Find an image in the store in this directory. Raises OSError for an unknown kind of store, or without access."""
    store = _ContainerdStore(image_root)
    if store.has(image_id):
        return store.find(image_id)
    return _OverlayStore(image_root).find(image_id)


class _ContainerdStore:
    """The containerd image store, which keeps each manifest and layer as a file named after its digest."""

    def __init__(self, root: Path) -> None:
        self._blobs = root / "io.containerd.content.v1.content/blobs/sha256"

    def has(self, digest: str) -> bool:
        return os.path.isfile(self._path(digest))

    def find(self, image_id: str) -> StoredImage:
        manifest = self._read_manifest(image_id)
        if len(manifest.images) == 1:
            manifest = self._read_manifest(manifest.images[0].digest)
        if manifest.config is None:
            raise UnreadableStore(f"{image_id} is not one image")
        if not all(self.has(layer.digest) for layer in manifest.layers):
            raise UnreadableStore(f"a layer of {image_id} is only stored unpacked")
        layers = [StoredLayer(layer.digest, partial(self._read, layer.digest)) for layer in manifest.layers]
        return StoredImage(b"".join(self._read(manifest.config.digest)), layers)

    def _read_manifest(self, digest: str) -> Manifest:
        return parse_json(b"".join(self._read(digest)), Manifest, "the image manifest")

    def _read(self, digest: str) -> Iterator[bytes]:
        found = hashlib.sha256()
        with open(self._path(digest), "rb", buffering=0) as file:
            while chunk := file.read(_CHUNK_BYTES):
                found.update(chunk)
                yield chunk
        _check_digest(found.hexdigest(), digest)

    def _path(self, digest: str) -> Path:
        return self._blobs / os.path.basename(digest.removeprefix("sha256:"))


class _OverlayStore:
    """The classic store with overlay2. A layer is a directory, and a list of the tar headers between its files (tar-split)."""

    def __init__(self, data_root: Path) -> None:
        self._records = data_root / "image/overlay2"
        self._contents = data_root / "overlay2"

    def find(self, image_id: str) -> StoredImage:
        config = (self._records / "imagedb/content/sha256" / image_id.removeprefix("sha256:")).read_bytes()
        _check_digest(hashlib.sha256(config).hexdigest(), image_id)
        diff_ids = parse_json(config, ImageConfig, "the image's config").rootfs.diff_ids
        chains = (diff_ids[: index + 1] for index in range(len(diff_ids)))
        return StoredImage(config, [StoredLayer(chain[-1], partial(self._read_layer, chain)) for chain in chains])

    def _read_layer(self, diff_ids: Sequence[str]) -> Iterator[bytes]:
        """Yield the tar archive of the last of these layers."""
        record = self._records / "layerdb/sha256" / _chain_id(diff_ids).removeprefix("sha256:")
        directory = self._contents / (record / "cache-id").read_text() / "diff"
        digest = hashlib.sha256()
        try:
            with gzip.open(record / "tar-split.json.gz") as entries:
                for line in entries:
                    for chunk in _read_entry(_decode_entry(line), directory):
                        digest.update(chunk)
                        yield chunk
        except (msgspec.DecodeError, ValueError, EOFError) as error:
            raise UnreadableStore(f"invalid list of tar headers: {error}") from error
        _check_digest(digest.hexdigest(), diff_ids[-1])


def _chain_id(diff_ids: Sequence[str]) -> str:
    chain_id = diff_ids[0]
    for diff_id in diff_ids[1:]:
        chain_id = f"sha256:{hashlib.sha256(f'{chain_id} {diff_id}'.encode()).hexdigest()}"
    return chain_id


def _read_entry(entry: _TarEntry, directory: Path) -> Iterator[bytes]:
    if entry.type != _FILE:
        yield base64.b64decode(entry.payload or "")
        return
    if not entry.size:
        return
    name = os.fsdecode(base64.b64decode(entry.name_raw) if entry.name_raw else entry.name.encode())
    path = f"{directory}/{os.path.normpath(f'/{name}')}"
    status = os.lstat(path)
    if not stat.S_ISREG(status.st_mode) or status.st_size != entry.size:
        raise UnreadableStore(f"{name!a} is no file of {entry.size} bytes")
    with open(path, "rb", buffering=0) as file:
        while chunk := file.read(min(entry.size, _CHUNK_BYTES)):
            yield chunk


def _check_digest(found: str, expected: str) -> None:
    if f"sha256:{found}" != expected:
        raise UnreadableStore(f"the content of {expected} has another digest")
