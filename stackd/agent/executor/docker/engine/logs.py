"""Reads a container's log as batches of timestamped lines.

Each read blocks a thread of the log pool until a batch is available. Closing the reader closes the stream, which frees the
thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator

from stackd.agent.executor.docker.engine.client import LogStream
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.docker.engine.log_frames import FRAME_BYTES, Frame
from stackd.agent.executor.monitor.log_file import LINE_BYTES
from stackd.api.agent.logs import LogLine
from stackd.base.time import Instant
from stackd.util.timestamps import parse_timestamp

STREAMS = {1: "stdout", 2: "stderr"}


async def read_blocks(
    engine: DockerEngine, stream: LogStream, frames: Callable[[Iterable[bytes]], Iterator[list[Frame]]], *, follow: bool
) -> AsyncGenerator[list[LogLine]]:
    """Yield batches of log lines until the stream ends or the generator is closed."""
    received = frames(stream.chunks())
    blocks = parse_lines(without_repeats(received) if follow else received)
    try:
        while (block := await asyncio.wrap_future(engine.run(lambda: next(blocks, None)))) is not None:
            yield block
    finally:
        stream.close()


def without_repeats(blocks: Iterable[list[Frame]]) -> Iterator[list[Frame]]:
    """Drop the second copy of a line, which Docker 20.10 sends to a follower at a rotation.

    The copy has the same time. That proves nothing for a part of a long line, or if the log driver keeps only microseconds.
    """
    previous: Frame | None = None
    for frames in blocks:
        kept = []
        for frame in frames:
            if frame != previous or not frame[1].endswith(b"\n") or frame[1].partition(b" ")[0].endswith(b"000Z"):
                kept.append(frame)
            previous = frame
        yield kept


def parse_lines(blocks: Iterable[list[Frame]]) -> Iterator[list[LogLine]]:
    """Convert the frames of Docker's multiplexed log stream to timestamped log lines.

    Docker splits a long line into frames of FRAME_BYTES. They are joined again, and split only at LINE_BYTES. A line has the
    time of its last frame, so that times never decrease.
    """
    partial: dict[int, bytes] = {}
    at = Instant(0)
    for frames in blocks:
        lines = []
        for stream, frame in frames:
            stamp, _, piece = frame.partition(b" ")
            at, text = parse_timestamp(stamp.decode("ascii", "replace")), partial.pop(stream, b"") + piece.removesuffix(b"\n")
            name = STREAMS.get(stream, "stdout")
            while len(text) > LINE_BYTES:
                lines.append(LogLine(at=at, stream=name, line=text[:LINE_BYTES]))
                text = text[LINE_BYTES:]
            if len(piece) == FRAME_BYTES and not piece.endswith(b"\n"):
                partial[stream] = text
            else:
                lines.append(LogLine(at=at, stream=name, line=text))
        yield lines
    if partial:
        yield [LogLine(at=at, stream=STREAMS.get(stream, "stdout"), line=text) for stream, text in partial.items()]
