"""Uploads local files, such as image archives, to the leader."""

from __future__ import annotations

import hashlib
import os
from collections.abc import Callable
from typing import BinaryIO

from stackd.api.content import PIECE_BYTES, SEND_CONTENT, SendContentRequest
from stackd.base.formatting import format_binary_size
from stackd.cli.apply.interfaces import Cluster

_PROGRESS_STEPS = 10
"""Number of progress messages during an upload."""


def upload_file(cluster: Cluster, file: BinaryIO, progress: Callable[[str], None]) -> str:
    """Upload a file to the leader, resuming a partial upload. Return its SHA-256 digest."""
    digest = hashlib.file_digest(file, "sha256").hexdigest()  # type: ignore[arg-type]  # BinaryIO supports the required reads
    size = file.seek(0, os.SEEK_END)
    uploaded = cluster.call(SEND_CONTENT, SendContentRequest(digest=digest, size_bytes=size)).arrived_bytes
    reported_step = 0
    while uploaded < size:
        file.seek(uploaded)
        chunk = SendContentRequest(digest=digest, size_bytes=size, offset=uploaded, data=file.read(PIECE_BYTES))
        uploaded = cluster.call(SEND_CONTENT, chunk).arrived_bytes
        if (step := _PROGRESS_STEPS * uploaded // size) > reported_step:
            reported_step = step
            progress(f"sent {format_binary_size(uploaded)} of {format_binary_size(size)}")
    return digest
