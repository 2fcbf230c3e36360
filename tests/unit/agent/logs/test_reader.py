"""Tests of searching log files."""

import itertools

import pytest

from stackd.agent.executor.log_files import LogFiles, LogFormat
from stackd.agent.logs import reader
from stackd.api.agent.log_filter import LineMatcher
from stackd.api.agent.logs import LogFilter
from stackd.base.time import SECOND
from tests.support.builders.task_logs import json_entry, write_log

ALL = LineMatcher(LogFilter())


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    monkeypatch.setattr(reader, "CHUNK_BYTES", 100)


def texts(blocks):
    return [line.line.decode() for block in blocks for line in block]


@pytest.mark.parametrize("log_format", [LogFormat.LINES, LogFormat.JSON])
def test_log_search_applies_the_time_range_and_pattern_before_the_tail_limit(tmp_path, log_format):
    lines = [(at, f"{'odd' if at % 2 else 'even'} {at}") for at in range(1, 37)]
    files = write_log(tmp_path, *(lines[start : start + 3] for start in range(0, 36, 3)), log_format=log_format)
    for grep, since, until, tail in itertools.product(("", "^odd"), (0, 8), (0, 30), (-1, 0, 1, 7, 99)):
        matcher = LineMatcher(LogFilter(since_ns=since * SECOND, until_ns=until * SECOND, grep=grep))
        expected = [text for at, text in lines if since <= at <= (until or at) and text.startswith(grep[1:])]
        assert texts(reader.scan(files, matcher, tail)) == (expected if tail < 0 else expected[::-1][:tail][::-1])


def test_log_line_damaged_by_a_crash_is_skipped(tmp_path):
    (tmp_path / "log").write_bytes(b"1790000000000000001 e a\n" * 5 + b"17900\0\0\n1790000000000000002 o \n17900")
    found = [line for block in reader.scan(LogFiles(tmp_path / "log", LogFormat.LINES), ALL) for line in block]
    assert [(line.at % 10, line.stream, line.line) for line in found] == [(1, "stderr", b"a")] * 5 + [(2, "stdout", b"")]


def test_log_search_pattern_matches_only_the_text_of_a_line(tmp_path):
    files = write_log(tmp_path, [(1, "a"), (2, "stdout")], log_format=LogFormat.JSON)
    assert texts(reader.scan(files, LineMatcher(LogFilter(grep="stdout|1970")))) == ["stdout"]


def test_lines_that_docker_split_are_joined_and_damaged_ones_skipped(tmp_path):
    entries = (json_entry(1, "a" * 200), json_entry(2, "oh\r\n", "stderr"), '{"log":"cut\0\0\n', json_entry(3, "b\r\n"))
    (tmp_path / "log").write_text("".join(entries) + json_entry(4, "unfinished"))
    found = [line for block in reader.scan(LogFiles(tmp_path / "log", LogFormat.JSON_TERMINAL), ALL) for line in block]
    assert [(line.at // SECOND, line.stream, line.line) for line in found] == [
        (2, "stderr", b"oh"),
        (3, "stdout", b"a" * 200 + b"b"),
        (4, "stdout", b"unfinished"),
    ]


def test_log_search_ends_although_the_task_keeps_writing_and_rotates_its_log(tmp_path):
    blocks = reader.scan(write_log(tmp_path, [(1, "a")], [(2, "b")]), ALL)
    first = next(blocks)
    with (tmp_path / "log").open("a") as file:
        file.write("3 o later\n")
    (tmp_path / "log").replace(tmp_path / "log.1")
    assert texts([first, *blocks]) == ["a", "b"]


@pytest.mark.parametrize("log_format", [LogFormat.LINES, LogFormat.JSON])
def test_tail_of_an_archived_log_takes_the_same_steps_for_any_size(tmp_path, log_format):
    steps = set()
    for count in (100, 3000):
        (folder := tmp_path / str(count)).mkdir()
        files = write_log(folder, [(1, f"{number:04}") for number in range(count)], log_format=log_format)
        blocks = list(reader.scan(files, ALL, 10))
        assert texts(blocks) == [f"{number:04}" for number in range(count - 10, count)]
        steps.add(len(blocks))
    assert len(steps) == 1


def test_only_stderr_finds_lines_before_the_tail_of_stdout(tmp_path):
    (tmp_path / "log").write_text(json_entry(1, "oh\n", "stderr") + "".join(json_entry(at, "fine\n") for at in range(2, 30)))
    matcher = LineMatcher(LogFilter(only_stderr=True))
    assert texts(reader.scan(LogFiles(tmp_path / "log", LogFormat.JSON), matcher, 3)) == ["oh"]
