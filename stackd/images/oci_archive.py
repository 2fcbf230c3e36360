"""Writes an archive of the legacy `docker save` format as an OCI layout that leaves out some layers.

Docker's containerd store needs every file of a legacy archive, to learn its digest. An OCI manifest has the digests itself.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import re
import tarfile
from collections.abc import Container, Iterator
from typing import Any, BinaryIO

from stackd.images import zstd
from stackd.images.archive import GZIP_MAGIC, NAME_ANNOTATION, ImageArchive, SavedImage
from stackd.images.docker_archive import add_to_tar
from stackd.images.model import ImageConfig, parse_json
from stackd.images.reference import parse_reference

_MANIFEST = "application/vnd.oci.image.manifest.v1+json"
_CONFIG = "application/vnd.oci.image.config.v1+json"
_LAYER = "application/vnd.oci.image.layer.v1.tar"

_NAMED_BY_DIGEST = re.compile(r"([0-9a-f]{64})\.tar(\.gz)?")
_CHUNK = 1 << 20


def write_oci_without(source: ImageArchive, offsets: Container[int], target: BinaryIO) -> None:
    """Write an OCI layout without the layers whose data starts at one of `offsets`. Raises StackdError or OSError."""
    if source.has_oci_index:
        source.write_without(offsets, target)
        return
    with tarfile.open(fileobj=target, mode="w", copybufsize=_CHUNK) as tar:  # type: ignore[call-overload]
        writer = _LayoutWriter(source, offsets, tar)
        manifests = [entry for saved in source.saved_images() for entry in writer.add_image(saved)]
        add_to_tar(tar, "index.json", _json_file({"schemaVersion": 2, "manifests": manifests}))
        add_to_tar(tar, "oci-layout", _json_file({"imageLayoutVersion": "1.0.0"}))


class _LayoutWriter:
    def __init__(self, source: ImageArchive, omitted: Container[int], tar: tarfile.TarFile) -> None:
        self._source = source
        self._omitted = omitted
        self._tar = tar
        self._written: set[str] = set()

    def add_image(self, saved: SavedImage) -> Iterator[dict[str, Any]]:
        """Write an image, and yield its entries of the index: one for each name, or one without."""
        config = self._source.read(saved.config)
        diff_ids = parse_json(config, ImageConfig, "the image's config").rootfs.diff_ids
        manifest = {
            "schemaVersion": 2,
            "mediaType": _MANIFEST,
            "config": self._add_blob(io.BytesIO(config), _CONFIG),
            "layers": list(map(self._add_layer, saved.layers, diff_ids, strict=False)),
        }
        entry = self._add_blob(_json_file(manifest), _MANIFEST)
        if not saved.repo_tags:
            yield entry
        for name in map(parse_reference, saved.repo_tags or ()):
            yield entry | {"annotations": {NAME_ANNOTATION: f"{name.registry}/{name.repository}:{name.version}"}}

    def _add_layer(self, path: str, diff_id: str) -> dict[str, Any]:
        with self._source.open(path) as file:
            if self._source.offset_of(path) not in self._omitted:
                return self._add_blob(file, _layer_type(file))
            size = file.seek(0, os.SEEK_END)
        # The data isn't here. Docker never compresses a layer in this format, and other tools name it by its digest.
        named = _NAMED_BY_DIGEST.fullmatch(path)
        digest = f"sha256:{named[1]}" if named else diff_id
        media_type = _LAYER if digest == diff_id else f"{_LAYER}+gzip"
        return {"mediaType": media_type, "digest": digest, "size": size}

    def _add_blob(self, file: BinaryIO, media_type: str) -> dict[str, Any]:
        file.seek(0)
        digest = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[call-overload]  # a readable binary file
        if digest not in self._written:
            self._written.add(digest)
            add_to_tar(self._tar, f"blobs/sha256/{digest}", file)
        return {"mediaType": media_type, "digest": f"sha256:{digest}", "size": file.seek(0, os.SEEK_END)}


def _layer_type(file: BinaryIO) -> str:
    magic = file.read(len(zstd.MAGIC))
    if magic.startswith(GZIP_MAGIC):
        return f"{_LAYER}+gzip"
    return f"{_LAYER}+zstd" if magic == zstd.MAGIC else _LAYER


def _json_file(value: object) -> BinaryIO:
    return io.BytesIO(json.dumps(value).encode())
