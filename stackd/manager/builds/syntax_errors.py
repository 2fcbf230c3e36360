"""Recognizes the failed builds that no retry can repair (design/builds). In doubt, a build is retried. Pure."""

from __future__ import annotations

import re
from collections.abc import Sequence

_SYNTAX_ERROR = re.compile(
    r"[Dd]ockerfile parse error"
    r"|\b(Syntax|Indentation|Tab)Error\b"  # Python, JavaScript and Ruby
    r"|\berror TS1\d{3}:"
    r"|\.go:\d+:\d+: syntax error"
    r"|\bParse error: +syntax error"  # PHP
)

_DOWNLOAD = re.compile(
    r"https?:|\b(curl|wget|JSON|DNS|ENOTFOUND|EAI_AGAIN|ECONN\w+)\b|<html|<!doctype|token '?<"
    r"|connect|download|fetch|network|time.?out|timed.?out|temporar|unavailable|could not resolve|(site|dist)-packages",
    re.IGNORECASE,
)
"""A server's error page, or half a file, causes a syntax error too."""

_STEP_NUMBER = re.compile(r"#\d+ ")


def shows_syntax_error(last_lines: Sequence[str]) -> bool:
    """Return True if the step that failed has reported a syntax error, and nothing that points to a download."""
    finished = {_step_of(line) for line in last_lines if line.split()[1:2] in (["DONE"], ["CACHED"])} - {""}
    lines = [line for line in last_lines if _step_of(line) not in finished]
    return any(map(_SYNTAX_ERROR.search, lines)) and not any(map(_DOWNLOAD.search, lines))


def _step_of(line: str) -> str:
    found = _STEP_NUMBER.match(line)
    return found[0] if found else ""
