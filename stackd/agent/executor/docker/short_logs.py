"""Reads the log of a container that has just exited from its file.

A failure is reported with the task's last log lines. Docker closes the log before it announces the exit, but its API blocks
until the container's cleanup has ended, which would delay every restart.
"""

from __future__ import annotations

from stackd.agent.executor.log_files import LogFiles
from stackd.agent.executor.log_formats import parse_chunks
from stackd.api.agent.logs import LogLine

SHORT_LOG_BYTES = 1 << 18
"""Size up to which parsing a whole log is faster than waiting for Docker."""


def read_short_log(files: LogFiles) -> list[LogLine] | None:
    """Return all lines of a log, or None if it is long, rotated or unreadable. Blocks on I/O."""
    try:
        if files.newest_first() != [files.path] or files.path.stat().st_size > SHORT_LOG_BYTES:
            return None
        content = files.path.read_bytes()
    except OSError:
        return None
    return [line(index) for texts, line in parse_chunks([content], files.format) for index in range(len(texts))]
