"""Selection of the log lines that explain a task's failure. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence

from stackd.base.truncation import truncate_middle

LINES_SEARCHED = 300
LAST_LINES = 3
LINE_LENGTH = 200

TRACE_LINES, TRACE_LENGTH = 14, 1400
"""Limits of a stack trace, in lines and characters. Every manager stores the excerpt of every failed task."""

OMITTED = "  ..."

_CAUSE = re.compile(
    r"^(?:Caused by: |Uncaught |Exception in thread \S+ |Unhandled exception\. )?[\w.$]*(?:Error|Exception)(?: \[\w+\])?(?::|$)"
    r"|^panic: |\b(?:FATAL|PANIC):|\[emerg\]|Fatal error: "
    r"|(?:^|: )(?:flag provided but not defined|[Uu]n(?:known|recognized) (?:flag|option)|invalid option --)"
)
"""Matches the line that names an uncaught exception, a fatal error, or the wrong option that a long usage text follows."""


_PYTHON_HEADER = "Traceback (most recent call last):"

_FRAME = re.compile(r"\s+(?:at |from |/\S+:\d|\.\.\. \d+ more)|goroutine \d+ |\[signal |#\d+ |Stack trace:|[\w./*()-]+\(.*\)$")
"""Matches a line of a stack trace that follows its error, as in Java, .NET, Node.js, Ruby, Go and PHP."""


def failure_excerpt(log: Sequence[str]) -> tuple[str, ...]:
    """Return the last error of a failed task's log with its stack trace, followed by the log's last lines. The error may be
    well above them, because servers such as gunicorn log their shutdown after it.
    """
    lines = [truncate_middle(line.rstrip().expandtabs(4), LINE_LENGTH) for line in log if _has_text(line)]
    backwards = range(len(lines))[::-1]
    cause = next((index for index in backwards if _CAUSE.search(lines[index].lstrip())), None)
    if cause is None:  # a Python exception may have any name
        cause = next((index for index in backwards if not lines[index].startswith(" ") and _python_trace(lines, index)), None)
    shown = {index: lines[index].lstrip() for index in backwards[: sum(map(_has_text, list(log)[-LAST_LINES:]))]}
    if cause is not None:
        shown |= {cause: lines[cause].lstrip()} | _python_trace(lines, cause) | _following_trace(lines, cause)
    return tuple(shown[index] for index in sorted(shown))


def _has_text(line: str) -> bool:
    """Return False for an empty line, and for the carets (`^^^`) that a Python traceback prints below a line of code."""
    return bool(line.strip().strip("^~"))


def _python_trace(lines: Sequence[str], cause: int) -> dict[int, str]:
    """Return the header and the innermost frames of the Python traceback that ends at line `cause`, by line number."""
    header = cause - 1
    while header >= 0 and lines[header].startswith(" "):
        header -= 1
    if header < 0 or not lines[header].endswith(_PYTHON_HEADER):
        return {}
    return {header: lines[header]} | _within_limits(lines, range(cause - 1, header, -1))


def _following_trace(lines: Sequence[str], cause: int) -> dict[int, str]:
    """Return the innermost frames of the stack trace that follows line `cause`, by line number."""
    end = cause + 1
    while end < len(lines) and _FRAME.match(lines[end]):
        end += 1
    return _within_limits(lines, range(cause + 1, end))


def _within_limits(lines: Sequence[str], frames: range) -> dict[int, str]:
    """Return the first lines in `frames` that fit the limits of a stack trace, and a placeholder for the omitted ones."""
    kept, length = dict[int, str](), 0
    for index in frames:
        length += len(lines[index])
        if length > TRACE_LENGTH or len(kept) == TRACE_LINES:
            return kept | {index: OMITTED}
        kept[index] = lines[index]
    return kept
