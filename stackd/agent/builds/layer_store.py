"""Reads single layers from the files of Docker's classic image store. All functions block.

Its only way to export a layer is `docker save`, which copies all the others twice: 3 CPU seconds for 300 MB. The store keeps
each layer as a directory, and a list of the tar headers between its files (the format of tar-split). Everything read here is
checked against its digest, so a store that differs causes an error and never a wrong image.
"""

from __future__ import annotations

import base64
import gzip
import hashlib
import os
import stat
from collections.abc import Iterator, Sequence
from pathlib import Path

import msgspec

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


class OverlayStore:
    """The images in Docker's `data_root`, if its driver is overlay2. Methods raise OSError otherwise, or without access."""

    def __init__(self, data_root: Path) -> None:
        self._records = data_root / "image/overlay2"
        self._contents = data_root / "overlay2"

    def read_config(self, image_id: str) -> bytes:
        config = (self._records / "imagedb/content/sha256" / image_id.removeprefix("sha256:")).read_bytes()
        _check_digest(hashlib.sha256(config).hexdigest(), image_id)
        return config

    def read_layer(self, diff_ids: Sequence[str]) -> Iterator[bytes]:
        """Yield the tar archive of the last of these layers. It may be used only after the iteration has ended."""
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
