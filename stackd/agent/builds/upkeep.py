"""Bounds the disk space that builds leave in use: their folders, and BuildKit's cache. All functions block."""

from __future__ import annotations

import hashlib
import os
import shutil
from pathlib import Path

from stackd.builds.client import client_environment
from stackd.builds.docker import run_docker

KEPT_FOLDERS = 8
"""Number of contexts that a builder keeps."""

MAX_CACHE_BYTES = 10 << 30
CACHE_DISK_DIVISOR = 10
"""The cache may also take no more than a tenth of Docker's disk."""

PRUNE_SECONDS = 120.0


def use_folder(directory: Path, name: str) -> Path:
    """Return the folder for the builds with this name, and remove the folders that have been unused for longest."""
    folders = directory / "contexts"
    folder = folders / hashlib.sha256(name.encode()).hexdigest()[:16]
    folder.mkdir(mode=0o700, parents=True, exist_ok=True)
    folder.touch()
    others = sorted((path for path in folders.iterdir() if path != folder), key=lambda path: -path.stat().st_mtime_ns)
    for path in others[KEPT_FOLDERS - 1 :]:
        shutil.rmtree(path)
    return folder


def trim_cache(engine_address: str, image_root: str) -> None:
    """Bring BuildKit's cache within its bounds. Raises StackdError."""
    kept_bytes = MAX_CACHE_BYTES
    if os.path.isdir(image_root):
        kept_bytes = min(kept_bytes, shutil.disk_usage(image_root).total // CACHE_DISK_DIVISOR)
    prune_cache(engine_address, kept_bytes)


def prune_cache(engine_address: str, kept_bytes: int = 0) -> None:
    """Remove the least recently used entries of BuildKit's cache, until it has `kept_bytes`. Raises StackdError."""
    with client_environment(engine_address) as environment:
        run_docker(environment, "builder", "prune", "--force", "--all", f"--keep-storage={kept_bytes}", seconds=PRUNE_SECONDS)
