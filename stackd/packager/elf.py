"""Drops the debug sections of ELF files, which are most of the size of conda-forge's Python. `strip` may not be installed."""

from __future__ import annotations

import struct
from typing import NamedTuple

_MAGIC = b"\x7fELF\x02\x01"
"""The start of a 64-bit, little-endian file."""
_FILE_HEADER = struct.Struct("<32xQQ8xHxxHH")
"""The offsets of the two tables, the numbers of segments and sections, and the index of the section with the names."""
_SECTIONS_OFFSET_AT = 0x28
_SEGMENT = struct.Struct("<8xQ16xQ16x")
"""A segment's offset and size in the file."""
_SECTION = struct.Struct("<II16sQQ24s")
_NULL = 0
_NO_BITS = 8
_ALIGNMENT = 8


class _Section(NamedTuple):
    name: int
    kind: int
    flags_and_address: bytes
    offset: int
    size: int
    rest: bytes


def without_debug_sections(data: bytes) -> bytes:
    """Return a file without its debug sections, if it is an ELF file. Symbols stay, so that profilers still work."""
    if not data.startswith(_MAGIC):
        return data
    segments_at, sections_at, segment_count, section_count, names_index = _FILE_HEADER.unpack_from(data)
    segments = [_SEGMENT.unpack_from(data, segments_at + _SEGMENT.size * index) for index in range(segment_count)]
    sections = [_Section(*_SECTION.unpack_from(data, sections_at + _SECTION.size * index)) for index in range(section_count)]
    names_at = sections[names_index].offset
    loaded_bytes = max(offset + size for offset, size in segments)

    result = bytearray(data[:loaded_bytes])
    table = b""
    for section in sections:
        end = section.offset + section.size
        if data.startswith(b".debug", names_at + section.name):
            section = section._replace(kind=_NULL, offset=0, size=0)  # the other sections keep their indexes
        elif section.kind not in (_NULL, _NO_BITS) and end > loaded_bytes:
            section = section._replace(offset=_append(result, data[section.offset : end]))
        table += _SECTION.pack(*section)
    table_at = _append(result, table)
    struct.pack_into("<Q", result, _SECTIONS_OFFSET_AT, table_at)
    return bytes(result)


def _append(file: bytearray, data: bytes) -> int:
    """Append aligned data, and return its offset."""
    file += bytes(-len(file) % _ALIGNMENT)
    offset = len(file)
    file += data
    return offset
