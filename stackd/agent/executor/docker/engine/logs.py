"""Reads a container's log as batches of timestamped lines.

Each read blocks a thread of the log pool until a batch is available. Closing the reader closes the stream, which frees the
thread.
"""

from __future__ import annotations

import asyncio
from collections.abc import AsyncGenerator, Callable, Iterable, Iterator

from stackd.agent.executor.docker.engine.client import LogStream
from stackd.agent.executor.docker.engine.engine import DockerEngine
from stackd.agent.executor.docker.engine.log_frames import Frame
from stackd.agent.executor.docker.engine.records import parse_timestamp
from stackd.agent.executor.monitor.log_file import LINE_BYTES
from stackd.api.agent.messages import LogLine

STREAMS = {1: "stdout", 2: "stderr"}


async def read_blocks(
    engine: DockerEngine, stream: LogStream, frames: Callable[[Iterable[bytes]], Iterator[list[Frame]]]
) -> AsyncGenerator[list[LogLine], None]:
    """Yield batches of log lines until the stream ends or the generator is closed."""
    blocks = parse_lines(frames(stream.chunks()))
    try:
        while (block := await asyncio.wrap_future(engine.run(lambda: next(blocks, None)))) is not None:
            yield block
    finally:
        stream.close()


def parse_lines(blocks: Iterable[list[Frame]]) -> Iterator[list[LogLine]]:
    """Convert the frames of Docker's multiplexed log stream to timestamped log lines.

    Docker splits a long line into several frames with their own timestamps, and these stay separate. Longer lines from other
    log drivers are split here.
    """
    partial_streams: set[int] = set()
    for frames in blocks:
        lines = []
        for stream, frame in frames:
            stamp, _, text = frame.partition(b" ")
            if text == b"\n" and stream in partial_streams:
                partial_streams.remove(stream)  # only the newline of a line that was split at its very end
                continue
            if text.endswith(b"\n"):
                text = text[:-1]
                partial_streams.discard(stream)
            else:
                partial_streams.add(stream)
            at, name = parse_timestamp(stamp.decode("ascii", "replace")), STREAMS.get(stream, "stdout")
            if len(text) <= LINE_BYTES:
                lines.append(LogLine(at=at, stream=name, line=text))
            else:
                cuts = range(0, len(text), LINE_BYTES)
                lines += [LogLine(at=at, stream=name, line=text[cut : cut + LINE_BYTES]) for cut in cuts]
        yield lines
