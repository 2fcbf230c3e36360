"""Export of a stored image as an archive for `docker load`.

The files are identical, but the repacked layers differ from the original tar files, so the image ID changes.
"""

from __future__ import annotations

import hashlib
import io
import json
import os
import stat
import tarfile
import tempfile
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import BinaryIO

from stackd.images.model import Image
from stackd.images.store import ImageStore, ProgressCallback

_OPAQUE = ("trusted.overlay.opaque", "user.overlay.opaque")
"""Extended attributes that mark an opaque overlayfs directory. A rootless daemon uses the `user.` form."""
_CAPABILITY = "security.capability"


def save(store: ImageStore, image: Image, file: BinaryIO, on_progress: ProgressCallback) -> None:
    """Write an image to a file in `docker save` format. Raises OSError."""
    trees = store.layer_dirs(image)[::-1]
    names = [f"{number}/layer.tar" for number in range(len(trees))]
    with tarfile.open(fileobj=file, mode="w", format=tarfile.PAX_FORMAT) as archive:
        digests = []
        for number, (tree, name) in enumerate(zip(trees, names, strict=True), start=1):
            on_progress(f"{image.name}: layer {number} of {len(trees)}")
            with tempfile.TemporaryFile(dir=Path(tree).parent) as layer:
                _pack(tree, layer)
                digests.append(_digest(layer))
                entry = tarfile.TarInfo(name)
                entry.size = layer.seek(0, os.SEEK_END)
                layer.seek(0)
                archive.addfile(entry, layer)
        config = json.dumps(_build_config(image, digests)).encode()
        config_name = f"{hashlib.sha256(config).hexdigest()}.json"
        table = [{"Config": config_name, "RepoTags": [image.name], "Layers": names}]
        for name, data in ((config_name, config), ("manifest.json", json.dumps(table).encode())):
            entry = tarfile.TarInfo(name)
            entry.size = len(data)
            archive.addfile(entry, io.BytesIO(data))


def _digest(layer: BinaryIO) -> str:
    layer.seek(0)
    return f"sha256:{hashlib.file_digest(layer, 'sha256').hexdigest()}"  # type: ignore[call-overload]  # a readable binary file


def _pack(tree: str, file: BinaryIO) -> None:
    """Pack a layer directory as a tar file, converting overlayfs whiteouts to `.wh.` entries."""
    with tarfile.open(fileobj=file, mode="w", format=tarfile.PAX_FORMAT) as layer:
        for path, name in _walk(tree, ""):
            status = os.lstat(path)
            if stat.S_ISCHR(status.st_mode):
                parent, _, last = name.rpartition("/")
                layer.addfile(tarfile.TarInfo(f"{parent}/.wh.{last}" if parent else f".wh.{last}"))
                continue
            if stat.S_ISSOCK(status.st_mode):
                continue  # tar cannot store sockets
            entry = layer.gettarinfo(path, name)
            entry.uname = entry.gname = ""
            if label := _read_xattr(path, _CAPABILITY):
                entry.pax_headers = {f"SCHILY.xattr.{_CAPABILITY}": label.decode("utf-8", "surrogateescape")}
            if entry.isreg():
                with open(path, "rb") as content:
                    layer.addfile(entry, content)
            else:
                layer.addfile(entry)
            if entry.isdir() and is_opaque(path):
                layer.addfile(tarfile.TarInfo(f"{name}/.wh..wh..opq"))


def _walk(folder: str, parent: str) -> Iterator[tuple[str, str]]:
    """Yield the path and archive name of every entry under a directory, parents first."""
    for entry in sorted(os.scandir(folder), key=lambda entry: entry.name):
        name = f"{parent}{entry.name}"
        yield entry.path, name
        if entry.is_dir(follow_symlinks=False):
            yield from _walk(entry.path, f"{name}/")


def is_opaque(folder: str) -> bool:
    """Return True if a layer's directory hides those of the layers below."""
    return any(_read_xattr(folder, name) for name in _OPAQUE)


def _read_xattr(path: str, name: str) -> bytes:
    with suppress(OSError):
        return os.getxattr(path, name, follow_symlinks=False)
    return b""


def _build_config(image: Image, digests: list[str]) -> dict[str, object]:
    system, architecture, *variant = image.platform.split("/")
    settings, check = image.settings, image.settings.healthcheck
    config: dict[str, object] = {
        "Entrypoint": settings.entrypoint or None,
        "Cmd": settings.command or None,
        "Env": settings.env or None,
        "User": settings.user,
        "WorkingDir": settings.working_dir,
        "Volumes": {path: {} for path in settings.volumes} or None,
        "StopSignal": settings.stop_signal,
    }
    if check is not None:
        config["Healthcheck"] = {
            "Test": check.test,
            "Interval": check.interval_ns or 0,
            "Timeout": check.timeout_ns or 0,
            "StartPeriod": check.start_period_ns or 0,
            "StartInterval": check.start_interval_ns or 0,
            "Retries": check.retries or 0,
        }
    return {
        "os": system,
        "architecture": architecture,
        "variant": "".join(variant),
        "config": {key: value for key, value in config.items() if value},
        "rootfs": {"type": "layers", "diff_ids": digests},
    }
