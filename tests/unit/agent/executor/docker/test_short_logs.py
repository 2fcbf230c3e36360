"""Reading an exited container's log without Docker's API."""

from stackd.agent.executor.docker.short_logs import SHORT_LOG_BYTES, read_short_log
from stackd.agent.executor.log_files import LogFiles, LogFormat
from tests.support.builders.task_logs import write_log


def test_small_container_log_is_read_directly_from_its_file_even_if_it_is_empty(tmp_path):
    files = write_log(tmp_path, [(1, "one"), (2, "two")], log_format=LogFormat.JSON)
    assert [line.line for line in read_short_log(files)] == [b"one", b"two"]
    assert read_short_log(write_log(tmp_path, [], log_format=LogFormat.JSON)) == []


def test_large_rotated_or_missing_container_logs_are_not_read_directly_from_disk(tmp_path):
    assert read_short_log(write_log(tmp_path / "long", [(1, "x" * SHORT_LOG_BYTES)], log_format=LogFormat.JSON)) is None
    assert read_short_log(write_log(tmp_path / "rotated", [(1, "old")], [(2, "new")], log_format=LogFormat.JSON)) is None
    assert read_short_log(LogFiles(tmp_path / "missing/log", LogFormat.JSON)) is None
