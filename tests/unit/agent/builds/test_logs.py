"""A builder's logs survive restarts and full disks, within their limits."""

import asyncio

import pytest

from stackd.agent.builds import log_files
from stackd.agent.builds.log_files import LogFile, list_attempts, trim_logs
from stackd.agent.builds.logs import BuildLogs
from stackd.api.agent.build_logs import BuildAttempt, BuildLabel, BuildLine, BuildLinesRequest


def label(stack="shop"):
    return BuildLabel(stack=stack, services=("web",), build="key", commit="c")


def a_log(directory, stack="shop", started_at=1):
    file = LogFile(directory, stack, started_at)
    file.describe(BuildAttempt(label=label(stack), started_at=started_at))
    return file


def numbered(start, end):
    return [BuildLine(at=1, text=str(number)) for number in range(start, end)]


def read_all(file):
    """Return each line, or None for one that is reported as omitted."""
    lines = []
    while (page := file.read(len(lines))).lines:
        lines += [None] * page.omitted + [int(line.text) for line in page.lines]
    return lines


def test_a_long_log_keeps_its_beginning_and_its_end(tmp_path, monkeypatch):
    monkeypatch.setattr(log_files, "SEGMENT_BYTES", 100)
    file = a_log(tmp_path)
    for start in range(0, 1000, 50):
        file.append(start, numbered(start, start + 50))

    lines = read_all(file)
    assert lines[:80] == list(range(80))
    assert lines[820:] == list(range(820, 1000))
    assert sum(path.stat().st_size for path in tmp_path.rglob("*.log")) < 1700


def test_a_write_that_a_full_disk_has_torn_is_repeated_without_duplicates(tmp_path, monkeypatch):
    file = a_log(tmp_path)
    file.append(0, numbered(0, 5))

    def tear(data):
        LogFile._write(file, data[:10])
        raise OSError("full")

    with monkeypatch.context() as patch:
        patch.setattr(file, "_write", tear)
        with pytest.raises(OSError, match="full"):
            file.append(5, numbered(5, 10))
    assert read_all(file) == list(range(7))
    file.append(5, numbered(5, 12))
    assert read_all(file) == list(range(12))


def test_a_busy_stack_loses_its_oldest_logs_and_a_quiet_one_none(tmp_path, monkeypatch):
    monkeypatch.setattr(log_files, "TOTAL_BYTES", 3 * log_files.MIN_LOG_BYTES)
    a_log(tmp_path, "quiet")
    for started_at in range(2, 7):
        a_log(tmp_path, "busy", started_at)

    trim_logs(tmp_path)

    assert [attempt.started_at for stack in ("quiet", "busy") for attempt in list_attempts(tmp_path, stack)] == [1, 5, 6]


def test_a_log_that_a_crash_has_cut_off_is_readable_and_complete(tmp_path):
    a_log(tmp_path).append(0, numbered(0, 2))
    logs = BuildLogs(tmp_path)

    assert [attempt.state for attempt in asyncio.run(logs.attempts("shop")).items] == ["interrupted"]
    pages = [asyncio.run(logs.read(BuildLinesRequest(stack="shop", started_at=1, first_line=line))) for line in (0, 2)]
    assert [(len(page.lines), page.is_complete) for page in pages] == [(2, False), (0, True)]


def test_a_log_that_cannot_be_written_fails_no_build(tmp_path, caplog):
    (tmp_path / "file").touch()
    logs = BuildLogs(tmp_path / "file")

    async def build():
        async with logs.recording(label()):
            logs.add("a line")

    asyncio.run(build())
    assert "failed to keep the log" in caplog.text
