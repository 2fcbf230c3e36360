"""The unit in which history is stored, its encoding, and its coarsening. Pure.

Frames add up: a file may have several for one interval, in any order.
"""

from __future__ import annotations

import struct
import zlib
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence

import msgspec

from stackd.base.records import Record, decoder, encode
from stackd.base.time import Instant
from stackd.usage_history.marks import KeptEvent, KeptRelease, fold_events, latest_releases, limit_events
from stackd.usage_history.rows import Kind, Row, over_time

MAX_EVENTS = 500
"""The most events in a frame, after those with one kind and subject have been merged."""

_MAGIC = b"\xffSH1"
"""Starts each frame, so that a reader finds the next one after damage. Another format needs another value."""
_HEADER = struct.Struct(">4sI")


class Cursor(Record):
    """The last event that a manager has recorded. It applies recent log entries again whenever it starts."""

    seq: int = 0
    at: Instant = Instant(0)


class Frame(Record):
    """A node's record of the interval that begins at `minute`, which counts from the epoch.

    `recorded` is the number of its minutes in which the daemon was measuring. `rows` has a row for each key of a series.
    """

    minute: int
    recorded: int = 0
    rows: dict[str, Row] = msgspec.field(default_factory=dict)
    events: tuple[KeptEvent, ...] = ()
    releases: tuple[KeptRelease, ...] = ()
    lacks_events: bool = False
    cursor: Cursor = Cursor()


_decode = decoder(Frame).decode


def encode_frame(frame: Frame) -> bytes:
    body = zlib.compress(encode(frame), level=1)
    return _HEADER.pack(_MAGIC, len(body)) + body


def decode_frames(data: bytes) -> Iterator[Frame | None]:
    """Yield the frames of a file, and None for each damaged part. zlib's checksum finds the damage."""
    offset = 0
    while 0 <= offset < len(data):
        try:
            frame, offset = _decode_at(data, offset)
        except ValueError, struct.error, zlib.error, msgspec.DecodeError:
            offset = data.find(_MAGIC, offset + 1)
            yield None
        else:
            yield frame


def _decode_at(data: bytes, offset: int) -> tuple[Frame, int]:
    """Return the frame that starts at `offset`, and its end."""
    magic, length = _HEADER.unpack_from(data, offset)
    start = offset + _HEADER.size
    stream = zlib.decompressobj()
    body = stream.decompress(data[start : start + length])
    if magic != _MAGIC or not stream.eof or stream.unused_data or start + length > len(data):
        raise ValueError("the frame's header doesn't fit its body")
    return _decode(body), start + length


def coarsen(frames: Iterable[Frame], resolution: int) -> list[Frame]:
    """Merge frames into one for each interval of `resolution` minutes."""
    intervals: defaultdict[int, list[Frame]] = defaultdict(list)
    for frame in frames:
        intervals[frame.minute - frame.minute % resolution].append(frame)
    return [_merge(minute, parts, resolution) for minute, parts in sorted(intervals.items())]


def _merge(minute: int, frames: Sequence[Frame], resolution: int) -> Frame:
    rows: defaultdict[str, list[Row]] = defaultdict(list)
    for frame in frames:
        for key, row in frame.rows.items():
            rows[key].append(row)
    events = fold_events(event for frame in frames for event in frame.events)
    return Frame(
        minute=minute,
        recorded=min(resolution, sum(frame.recorded for frame in frames)),
        rows={key: over_time(Kind(key[0]), parts) for key, parts in rows.items()},
        events=tuple(limit_events(events, MAX_EVENTS)),
        releases=tuple(latest_releases(release for frame in frames for release in frame.releases)),
        lacks_events=len(events) > MAX_EVENTS or any(frame.lacks_events for frame in frames),
        cursor=frames[-1].cursor,
    )
