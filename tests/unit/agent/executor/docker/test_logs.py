"""Parsing of Docker's log stream, from response bytes to lines."""

from __future__ import annotations

import pytest

from stackd.agent.executor.docker.engine.log_frames import FRAME_BYTES, ChunkedDecoder, Frame, parse_frames, terminal_frames
from stackd.agent.executor.docker.engine.logs import parse_lines, without_repeats
from stackd.agent.executor.monitor.log_file import LINE_BYTES

FIRST = b"1970-01-01T00:00:01.000000000Z "
SECOND = b"1970-01-01T00:00:02.000000000Z "


def texts(*frames: Frame) -> list[bytes]:
    return [line.line for block in parse_lines([list(frames)]) for line in block]


def test_docker_log_lines_keep_their_time_stream_and_text() -> None:
    (lines,) = parse_lines([[(1, FIRST + b"hello world\n"), (2, SECOND + b"\n")]])
    assert [(line.at, line.stream, line.line) for line in lines] == [
        (1_000_000_000, "stdout", b"hello world"),
        (2_000_000_000, "stderr", b""),
    ]


def test_frames_of_a_long_log_line_are_joined() -> None:
    full = b"a" * FRAME_BYTES
    assert texts((1, FIRST + full), (2, SECOND + b"other\n"), (1, SECOND + b"b\n")) == [b"other", full + b"b"]
    assert texts((1, FIRST + full), (1, SECOND + b"\n"), (1, SECOND + b"\n")) == [full, b""], "it ended just there"
    assert texts((1, FIRST + full)) == [full]


@pytest.mark.parametrize(("rest", "lengths"), [(b"", [LINE_BYTES]), (b"bc", [LINE_BYTES, 2])])
def test_log_line_is_split_only_above_the_limit(rest: bytes, lengths: list[int]) -> None:
    frames = [(1, FIRST + b"a" * FRAME_BYTES)] * (LINE_BYTES // FRAME_BYTES)
    assert [len(text) for text in texts(*frames, (1, FIRST + rest + b"\n"))] == lengths
    assert [len(text) for text in texts((1, FIRST + b"a" * LINE_BYTES + rest + b"\n"))] == lengths


def test_final_log_line_without_a_newline_is_kept() -> None:
    assert texts((1, FIRST + b"prompt> ")) == [b"prompt> "]


@pytest.mark.parametrize("size", [1, 7, 1000])
def test_docker_log_parser_accepts_data_in_pieces_of_any_size(size: int) -> None:
    frames = [(1, FIRST + b"one\n"), (2, SECOND + b"two\n"), (1, SECOND + b"x" * 300 + b"\n")]
    chunks = [bytes([stream, 0, 0, 0]) + len(text).to_bytes(4, "big") + text for stream, text in frames]
    sent = b"".join(b"%x\r\n%s\r\n" % (len(chunk), chunk) for chunk in chunks) + b"0\r\n\r\n"
    taken = ChunkedDecoder()
    pieces = [taken.feed(sent[at : at + size]) for at in range(0, len(sent), size)]
    assert taken.ended
    assert [frame for block in parse_frames(pieces) for frame in block] == frames


@pytest.mark.parametrize("size", [1, 7, 100_000])
def test_log_of_a_tty_container_is_split_into_lines(size: int) -> None:
    full = b"a" * FRAME_BYTES
    shown = FIRST + b"one\r\n" + FIRST + full + SECOND + b"rest\r\n" + SECOND + b"prompt> "
    pieces = [shown[at : at + size] for at in range(0, len(shown), size)]
    frames = [frame for block in terminal_frames(pieces) for frame in block]
    assert texts(*frames) == [b"one", full + b"rest", b"prompt> "]


def test_line_that_the_engine_sends_twice_is_dropped_but_not_one_that_the_task_wrote_twice() -> None:
    first, second = ((1, b"1970-01-01T00:00:01.00000000%dZ y\n" % number) for number in (1, 2))
    assert list(without_repeats([[first], [first, second]])) == [[first], [second]]
    for frame in ((1, FIRST + b"y\n"), (1, first[1].rstrip())):
        assert list(without_repeats([[frame, frame]])) == [[frame, frame]]
