"""Recognizes and reads zstd layers."""

from __future__ import annotations

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import BinaryIO

MAGIC = b"\x28\xb5\x2f\xfd"


class ZstdReader:
    """Reader that decompresses a zstd stream."""

    def __init__(self, packed: BinaryIO) -> None:
        from compression import zstd  # other layers are unpacked without it, even on 3.11 (`previous_release.RUN_ON_3_11`)

        self._file = zstd.ZstdFile(packed)
        self._corrupt = zstd.ZstdError

    def read(self, size: int) -> bytes:
        """Return up to `size` bytes, or b"" at the end. Raises EOFError for truncated data and ValueError for corrupt data."""
        try:
            return self._file.read(size)
        except self._corrupt as error:
            raise ValueError(f"invalid zstd data: {error}") from error
