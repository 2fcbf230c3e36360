"""Reading the end of a log, also while its task writes."""

from __future__ import annotations

import itertools

import pytest

from stackd.agent.executor.process import logs
from stackd.agent.executor.process.logs import _RotatingLogReader


@pytest.fixture
def reader(tmp_path, monkeypatch):
    monkeypatch.setattr(logs, "_READ_BYTES", 32)
    reader = _RotatingLogReader(tmp_path)
    yield reader
    reader.close()


def test_tail_is_the_end_of_the_whole_log_across_files_long_lines_and_damage(tmp_path, reader) -> None:
    lines = [b"%d o %s\n" % (at, b"x" * (at * at % 97)) for at in range(1, 31)]
    (tmp_path / "log.2").write_bytes(b"".join(lines[:10]) + b"10 o cut")
    (tmp_path / "log.1").write_bytes(b"".join([*lines[10:20], b"\0" * 99 + b"\n", *lines[20:]]))
    (tmp_path / "log").touch()
    for count, since in itertools.product((0, 1, 7, 20, 21, 99), (0, 8, 25, 31)):
        whole = [line for block in reader.present_blocks(since) for line in block]
        assert [line.at for line in whole] == list(range(since or 1, 31))
        assert reader.last_lines(count, since) == whole[::-1][:count][::-1]
        reader.close()


@pytest.mark.parametrize("since", [0, 2])
def test_tail_parses_only_the_end_of_a_large_log(tmp_path, reader, monkeypatch, since: int) -> None:
    (tmp_path / "log").write_bytes(b"1 o old\n" * 10_000 + b"2 o new\n")
    parsed, parse = [], logs._parse
    monkeypatch.setattr(logs, "_parse", lambda text: parsed.append(text) or parse(text))
    assert reader.last_lines(10, since)[-1].line == b"new"
    assert len(parsed) < 20


@pytest.mark.parametrize("count", [0, 1])
def test_follower_continues_after_the_tail_with_the_line_that_was_half_written(tmp_path, reader, count: int) -> None:
    (tmp_path / "log").write_bytes(b"1 o a\n2 o b\n3 o " + b"c" * 50)
    assert [line.line for line in reader.last_lines(count, 0)] == [b"b"][:count]
    with (tmp_path / "log").open("ab") as file:
        file.write(b"c\n")
    (tmp_path / "log").replace(tmp_path / "log.1")
    (tmp_path / "log").write_bytes(b"4 o d\n")
    assert [line.line for block in reader.blocks(0) for line in block] == [b"c" * 51, b"d"]


def test_reading_a_whole_log_ends_although_the_task_writes_faster(tmp_path, reader) -> None:
    (tmp_path / "log").write_bytes(b"1 o a\n" * 20)
    found = []
    for block in itertools.islice(reader.present_blocks(0), 50):
        found += block
        with (tmp_path / "log").open("ab") as file:
            file.write(b"2 o b\n" * 20)
    assert [line.line for line in found] == [b"a"] * 20
