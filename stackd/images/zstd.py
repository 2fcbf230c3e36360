"""zstd decompression through libzstd, which Debian's base packages already require. Python has built-in support only from
3.14, and the unpacker runs without site packages, so it can't import a backport.
"""

from __future__ import annotations

import ctypes

TYPE_CHECKING = False
if TYPE_CHECKING:
    from typing import Any, BinaryIO

MAGIC = b"\x28\xb5\x2f\xfd"

_INPUT_BYTES = 1 << 17


class _Buffer(ctypes.Structure):
    """ZSTD_inBuffer and ZSTD_outBuffer of zstd.h."""

    _fields_ = (("data", ctypes.c_void_p), ("size", ctypes.c_size_t), ("done", ctypes.c_size_t))


class ZstdReader:
    """Reader that decompresses a zstd stream. Raises OSError if libzstd is not installed."""

    def __init__(self, packed: BinaryIO) -> None:
        self._packed = packed
        self._library: Any = ctypes.CDLL("libzstd.so.1")
        self._library.ZSTD_createDStream.restype = ctypes.c_void_p
        self._library.ZSTD_decompressStream.argtypes = [ctypes.c_void_p, ctypes.POINTER(_Buffer), ctypes.POINTER(_Buffer)]
        self._library.ZSTD_decompressStream.restype = ctypes.c_size_t
        self._stream = self._library.ZSTD_createDStream()
        self._input = _Buffer()
        self._data = b""
        self._is_mid_frame = False
        """True while a zstd frame is incomplete, so that EOF would mean truncation."""
        self._has_pending_output = False
        """True if the decoder may produce more output without further input."""

    def read(self, size: int) -> bytes:
        """Return up to `size` bytes, or b"" at the end. Raises EOFError for truncated data and ValueError for corrupt data."""
        plain = ctypes.create_string_buffer(size)
        output = _Buffer(ctypes.addressof(plain), size, 0)
        while not output.done:
            if self._input.done == self._input.size and not self._has_pending_output:
                self._data = self._packed.read(_INPUT_BYTES)
                if not self._data:
                    if self._is_mid_frame:
                        raise EOFError("truncated zstd stream")
                    return b""
                self._input = _Buffer(ctypes.cast(ctypes.c_char_p(self._data), ctypes.c_void_p).value, len(self._data), 0)
            left = self._library.ZSTD_decompressStream(self._stream, output, self._input)
            if self._library.ZSTD_isError(ctypes.c_size_t(left)):
                raise ValueError("invalid zstd data")
            self._is_mid_frame, self._has_pending_output = left != 0, output.done == size
        return plain.raw[: output.done]
