"""File systems in memory that a test can fill."""

from __future__ import annotations

import contextlib
import subprocess
from collections.abc import Iterator
from pathlib import Path


@contextlib.contextmanager
def small_disk(path: Path, size: str) -> Iterator[Path]:
    """Mount a file system of `size`, such as "64m", on a new directory."""
    path.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", str(path)], check=True)
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", str(path)], check=True)


@contextlib.contextmanager
def full_disk(path: Path) -> Iterator[None]:
    """Fill the small disk that is mounted at `path` for the duration of the block."""
    assert path.is_mount(), "this would fill the machine's own disk"
    ballast = path / "ballast"
    try:
        with contextlib.suppress(OSError), ballast.open("ab", buffering=0) as file:
            while file.write(bytes(65536)):
                pass
        yield
    finally:
        ballast.unlink(missing_ok=True)
