"""A container's log as lines with their times, in blocks of what the engine has sent by now.

Reading waits in a thread of the log lane, for one block at a time. Closing the reader ends the stream, which releases the
thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator

from stackd.agent.executor.docker.engine.client import LogStream
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.docker.engine.log_frames import Frame
from stackd.agent.executor.docker.engine.records import instant_of
from stackd.agent.executor.monitor.log_file import LINE_BYTES
from stackd.api.agent.messages import LogLine

STREAMS = {1: "stdout", 2: "stderr"}


async def read_blocks(
    engine: DockerEngine, stream: LogStream, frames: Callable[[Iterable[bytes]], Iterator[list[Frame]]]
) -> AsyncGenerator[list[LogLine], None]:
    """The stream's lines until it ends or the reader stops reading."""
    blocks = lines_of(frames(stream.pieces()))
    try:
        while (block := await asyncio.wrap_future(engine.run(lambda: next(blocks, None)))) is not None:
            yield block
    finally:
        stream.close()


def lines_of(blocks: Iterable[list[Frame]]) -> Iterator[list[LogLine]]:
    """Frames as lines. The engine makes several frames of a long line, each with a time of its own, and so they stay; what
    another log driver lets grow longer is cut here."""
    going_on: set[int] = set()
    for frames in blocks:
        lines = []
        for stream, frame in frames:
            stamp, _, text = frame.partition(b" ")
            if text == b"\n" and stream in going_on:
                going_on.remove(stream)  # the line ends where it was cut
                continue
            if text.endswith(b"\n"):
                text = text[:-1]
                going_on.discard(stream)
            else:
                going_on.add(stream)
            at, name = instant_of(stamp.decode("ascii", "replace")), STREAMS.get(stream, "stdout")
            if len(text) <= LINE_BYTES:
                lines.append(LogLine(at=at, stream=name, line=text))
            else:
                cuts = range(0, len(text), LINE_BYTES)
                lines += [LogLine(at=at, stream=name, line=text[cut : cut + LINE_BYTES]) for cut in cuts]
        yield lines
