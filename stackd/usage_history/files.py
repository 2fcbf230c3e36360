"""The directory with a node's history. It blocks on I/O, and is for one thread at a time.

Each hour has a file `HOUR.1`, to which every minute appends a frame. Once the hour has ended, it also gets `HOUR.10` and
`HOUR.60`, with the same content in fewer frames. The finer files are deleted sooner.
"""

from __future__ import annotations

import logging
import os
import re
from collections import defaultdict, deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from stackd.usage_history.frames import Cursor, Frame, coarsen, decode_frames, encode_frame
from stackd.usage_history.retention import MAX_BYTES, RESOLUTIONS, HourFile, files_to_delete
from stackd.util.files import write_atomic

log = logging.getLogger(__name__)

MAX_UNWRITTEN_BYTES = 4 * 1024 * 1024
"""The most that waits in memory while the disk is full. That is several hours on a busy node."""

_NAME = re.compile(r"(\d+)\.(1|10|60)")


class HistoryFiles:
    """A node's stored history. `write_error` is the reason why the latest frames are only in memory, or ""."""

    def __init__(self, directory: Path, max_bytes: int = MAX_BYTES) -> None:
        self.write_error = ""
        self._directory = directory
        self._max_bytes = max_bytes
        self._unwritten: deque[tuple[int, bytes]] = deque()
        """Encoded frames, each with its hour."""
        self._tidied_hour: int | None = None

    def store(self, frames: Iterable[Frame], hour: int) -> None:
        """Append frames, and tidy up once in the current `hour`. What can't be written is tried again with the next call."""
        self._unwritten.extend((frame.minute // 60, encode_frame(frame)) for frame in frames)
        try:
            self._directory.mkdir(mode=0o700, exist_ok=True)
            if self._tidied_hour != hour:
                self._trim()  # first, because it may make room
            while self._unwritten:
                self._append(*self._unwritten[0])
                self._unwritten.popleft()
            if self._tidied_hour != hour:
                self._coarsen_before(hour)
                self._trim()
                self._tidied_hour = hour
        except OSError as error:
            if not self.write_error:
                log.warning("failed to write the history, keeping the latest in memory: reason=%s", error)
            self.write_error = error.strerror or str(error)
            excess = sum(len(data) for _, data in self._unwritten) - MAX_UNWRITTEN_BYTES
            while excess > 0:
                excess -= len(self._unwritten.popleft()[1])
        else:
            self.write_error = ""

    def finest_resolutions(self) -> dict[int, int]:
        """Return the finest resolution that each stored hour still has. Raises OSError."""
        return {hour: min(resolutions) for hour, resolutions in self._hours().items()}

    def read(self, hours: range, resolution: int) -> Iterator[Frame | None]:
        """Yield the frames of some hours at `resolution` or finer, and None for each damaged part. Raises OSError."""
        for hour, resolutions in sorted(self._hours().items()):
            if hour in hours:
                yield from self._read_hour(hour, [one for one in resolutions if one <= resolution])
        for hour, data in self._unwritten:
            if hour in hours:
                yield from decode_frames(data)

    def cursor(self, hour: int) -> Cursor:
        """Return the cursor of the frame that was written last, up to the current `hour`."""
        try:
            hours = self._hours()
        except OSError:  # `store` reports it
            return Cursor()
        for newest in sorted((one for one in hours if one <= hour), reverse=True):
            if frames := list(filter(None, self._read_hour(newest, hours[newest]))):
                return frames[-1].cursor
        return Cursor()

    def _read_hour(self, hour: int, resolutions: Sequence[int]) -> list[Frame | None]:
        """Read an hour's coarsest file that is whole. If none is, return what is left of the finest."""
        frames: list[Frame | None] = []
        for resolution in sorted(resolutions, reverse=True):
            try:
                frames = list(decode_frames(self._path(hour, resolution).read_bytes()))
            except OSError:
                frames = [None]
            if frames and all(frames):
                break
        return frames

    def _append(self, hour: int, data: bytes) -> None:
        """Append a frame to all files of its hour, or to none. An hour that has ended still gets late events."""
        paths = [path for resolution in RESOLUTIONS if (path := self._path(hour, resolution)).is_file()]
        with ExitStack() as undo:
            for path in paths or [self._path(hour, 1)]:
                with open(path, "ab", opener=_private) as file:
                    undo.callback(os.truncate, path, file.tell())
                    file.write(data)
            undo.pop_all()

    def _coarsen_before(self, current: int) -> None:
        """Write the coarser files of the hours that have ended. That of the whole hour comes last, and marks it as done."""
        for hour, resolutions in self._hours().items():
            if hour < current and RESOLUTIONS[-1] not in resolutions:
                frames = list(filter(None, self._read_hour(hour, [min(resolutions)])))
                for resolution in RESOLUTIONS[1:]:
                    frames = coarsen(frames, resolution)
                    write_atomic(self._path(hour, resolution), b"".join(map(encode_frame, frames)), mode=0o600, durable=True)

    def _trim(self) -> None:
        sizes = {file: self._path(*file).stat().st_size for file in self._files()}
        for file in files_to_delete(sizes, self._max_bytes):
            self._path(*file).unlink()

    def _hours(self) -> Mapping[int, list[int]]:
        """Return the resolutions that each stored hour has."""
        hours = defaultdict(list)
        for file in self._files():
            hours[file.hour].append(file.resolution)
        return hours

    def _files(self) -> Iterator[HourFile]:
        with suppress(FileNotFoundError), os.scandir(self._directory) as entries:
            for entry in entries:
                if (name := _NAME.fullmatch(entry.name)) and entry.is_file():
                    yield HourFile(int(name[1]), int(name[2]))

    def _path(self, hour: int, resolution: int) -> Path:
        return self._directory / f"{hour}.{resolution}"


def _private(path: str, flags: int) -> int:
    return os.open(path, flags, 0o600)
