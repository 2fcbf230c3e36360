"""Selection of the log lines that explain a task's failure. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence

from stackd.base.truncation import truncate_middle

LINES_SEARCHED = 100
LAST_LINES = 3
LINE_LENGTH = 200

_CAUSE = re.compile(r"^(?:Caused by: |Uncaught )?[\w.$]*(?:Error|Exception)(?::|$)|^panic: |\b(?:FATAL|PANIC):|\[emerg\]")
"""Matches the line that names an uncaught exception or a fatal error in common runtimes and servers."""


def failure_excerpt(lines: Sequence[str]) -> tuple[str, ...]:
    """Return the last lines of a failed task's log. If they name no cause, the last earlier line that does is put in front,
    because servers such as gunicorn log their shutdown after the error.
    """
    shortened = [truncate_middle(line.strip(), LINE_LENGTH) for line in lines]
    last = [line for line in shortened[-LAST_LINES:] if line]
    cause = next((line for line in reversed(shortened) if _CAUSE.search(line)), None)
    return tuple(last if cause is None or cause in last else (cause, *last))
