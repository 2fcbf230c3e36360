"""Helpers that `test_backup_servers.py` shares with other tests."""

from __future__ import annotations

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


@contextmanager
def s3_server(place: Path, enter=(), host="127.0.0.1") -> Iterator[tuple[subprocess.Popen[str], str]]:
    """Run an S3 server with an empty bucket, and yield the process and the repository location."""
    (place / "bucket").mkdir(parents=True)
    command = [
        *enter,
        "rclone",
        "serve",
        "s3",
        "--addr",
        f"{host}:0",
        "--auth-key",
        "some-id,some-key",
        "--config",
        "/dev/null",
        str(place),
    ]
    server = subprocess.Popen(command, stderr=subprocess.PIPE, text=True)
    try:
        assert server.stderr is not None
        address = next(line.split("[")[1].split("]")[0] for line in server.stderr if "http://" in line)
        yield server, f"s3:{address}bucket/shop"
    finally:
        server.kill()
        server.communicate()
