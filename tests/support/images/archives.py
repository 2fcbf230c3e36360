"""Builders for small valid and corrupt test images, in OCI and `docker save` formats."""

from __future__ import annotations

import gzip
import hashlib
import io
import json
import tarfile
from collections.abc import Callable, Iterable, Mapping
from typing import Any

from tests.support.images.rootfs import busybox_archive

MANIFEST, INDEX, CONFIG = (f"application/vnd.oci.image.{kind}.v1+json" for kind in ("manifest", "index", "config"))
LAYER = "application/vnd.oci.image.layer.v1.tar+gzip"

Entry = tuple[tarfile.TarInfo, bytes]


def digest_of(data: bytes) -> str:
    return f"sha256:{hashlib.sha256(data).hexdigest()}"


def entry(name: str, content: bytes = b"", kind: bytes = tarfile.REGTYPE, link: str = "", **fields: Any) -> Entry:
    """Return one tar entry for a layer."""
    info = tarfile.TarInfo(name)
    info.type, info.linkname, info.size, info.mode = kind, link, len(content), 0o755 if kind == tarfile.DIRTYPE else 0o644
    for key, value in fields.items():
        setattr(info, key, value)
    return info, content


def layer(*entries: Entry) -> bytes:
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w", format=tarfile.PAX_FORMAT) as archive:
        for info, content in entries:
            archive.addfile(info, io.BytesIO(content))
    return buffer.getvalue()


def tar_of(files: Mapping[str, bytes]) -> bytes:
    return layer(*(entry(name, content) for name, content in files.items()))


class Blobs(dict[str, bytes]):
    """Blobs of test images, keyed by digest."""

    def put(self, data: bytes, kind: str, **more: Any) -> dict[str, Any]:
        """Store a blob and return its descriptor."""
        self[digest_of(data)] = data
        return {"mediaType": kind, "digest": digest_of(data), "size": len(data), **more}

    def put_json(self, value: Any, kind: str, **more: Any) -> dict[str, Any]:
        return self.put(json.dumps(value).encode(), kind, **more)

    def put_image(
        self,
        layers: Iterable[bytes],
        settings: Mapping[str, Any],
        machine: str = "amd64",
        pack: Callable[[bytes], bytes] = lambda data: gzip.compress(data, 1, mtime=0),
    ) -> dict[str, Any]:
        """Store a single-platform image and return its manifest descriptor."""
        tars = list(layers)
        config = self.put_json(image_config(tars, settings, machine), CONFIG)
        packed = [self.put(pack(tar), LAYER) for tar in tars]
        body = {"schemaVersion": 2, "mediaType": MANIFEST, "config": config, "layers": packed}
        return self.put_json(body, MANIFEST, platform={"os": "linux", "architecture": machine})

    def put_index(self, *manifests: Mapping[str, Any]) -> dict[str, Any]:
        return self.put_json({"schemaVersion": 2, "mediaType": INDEX, "manifests": manifests}, INDEX)


def image_config(layers: Iterable[bytes], settings: Mapping[str, Any], machine: str = "amd64") -> dict[str, Any]:
    return {
        "os": "linux",
        "architecture": machine,
        "config": settings,
        "rootfs": {"type": "layers", "diff_ids": [digest_of(tar) for tar in layers]},
    }


def oci_archive(blobs: Blobs, top: Mapping[str, Any], name: str) -> bytes:
    """Return a tar archive of an OCI layout with one named image."""
    named = {**top, "annotations": {"org.opencontainers.image.ref.name": name}}
    files = {"oci-layout": b'{"imageLayoutVersion": "1.0.0"}'}
    files["index.json"] = json.dumps({"schemaVersion": 2, "manifests": [named]}).encode()
    return tar_of(files | {f"blobs/{digest.replace(':', '/')}": data for digest, data in blobs.items()})


def an_archive(*layers: bytes, name: str = "app:1", **settings: Any) -> bytes:
    """Return an OCI archive of one image for amd64 and arm64. The arm64 variant has a different config."""
    blobs = Blobs()
    here = blobs.put_image(layers, settings)
    return oci_archive(blobs, blobs.put_index(blobs.put_image(layers, {"Env": ["MACHINE=other"]}, "arm64"), here), name)


def docker_archive(*layers: bytes, name: str = "app:1", **settings: Any) -> bytes:
    """Return an image archive in the legacy `docker save` format."""
    config = json.dumps(image_config(layers, settings)).encode()
    config_name = f"{digest_of(config)[7:]}.json"
    names = [f"{digest_of(tar)[7:]}/layer.tar" for tar in layers]
    table = [{"Config": config_name, "RepoTags": [name] if name else [], "Layers": names}]
    return tar_of(dict(zip(names, layers, strict=True)) | {config_name: config, "manifest.json": json.dumps(table).encode()})


def busybox_image(*more: bytes, form: Callable[..., bytes] = an_archive, **options: Any) -> bytes:
    """Return a busybox image archive with optional extra layers on top."""
    return form(busybox_archive(), *more, **options)
