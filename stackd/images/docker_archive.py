"""Conversion of an OCI archive to the `docker save` format, which is the only one that Docker's classic image store loads."""

from __future__ import annotations

import io
import json
import os
import tarfile
import tempfile
from pathlib import Path
from typing import BinaryIO

from stackd.images import zstd
from stackd.images.archive import open_archive
from stackd.images.disk_space import DiskSpaceGuard
from stackd.images.model import Platform
from stackd.images.store import ImageSource

_CHUNK = 1 << 20


def convert_oci_archive(archive: Path, platform: Platform, name: str, target: BinaryIO) -> bool:
    """Write the images of an OCI archive for `platform` to `target`, with the same image IDs. `name`, if given, overrides the
    name in the archive. Return False, and write nothing, if the archive is already in Docker's format.

    Raises StackdError with image.*, or OSError.
    """
    with open(archive, "rb") as file, open_archive(file, archive.parent) as source:
        if source.has_docker_manifest:
            return False
        with tarfile.open(fileobj=target, mode="w") as converted:
            listing = []
            for offer in source.images(platform, name):
                image = offer.image
                layers = [f"{image.id}/{number}.tar" for number in range(len(image.layers))]
                for number, path in enumerate(layers):
                    _add_layer(converted, path, offer, number, archive.parent)
                add_to_tar(converted, f"{image.id}.json", io.BytesIO(source.read_config(image.id)))
                listing.append({"Config": f"{image.id}.json", "RepoTags": [image.name], "Layers": layers})
            add_to_tar(converted, "manifest.json", io.BytesIO(json.dumps(listing).encode()))
    return True


def _add_layer(converted: tarfile.TarFile, path: str, offer: ImageSource, number: int, scratch: Path) -> None:
    """Add one layer. zstd is decompressed, because Docker reads it only from version 23."""
    with tempfile.TemporaryFile(dir=scratch) as layer, tempfile.TemporaryFile(dir=scratch) as plain:
        offer.fetch(number, layer)
        layer.seek(0)
        if layer.read(len(zstd.MAGIC)) != zstd.MAGIC:
            add_to_tar(converted, path, layer)
            return
        layer.seek(0)
        reader, space_guard = zstd.ZstdReader(layer), DiskSpaceGuard(str(scratch))
        try:
            while chunk := reader.read(_CHUNK):
                space_guard.reserve(2 * len(chunk))  # here and in the converted archive
                plain.write(chunk)
        except ValueError as error:
            raise tarfile.ReadError(str(error)) from error
        add_to_tar(converted, path, plain)


def add_to_tar(converted: tarfile.TarFile, path: str, file: BinaryIO) -> None:
    entry = tarfile.TarInfo(path)
    entry.size = file.seek(0, os.SEEK_END)
    file.seek(0)
    converted.addfile(entry, file)
