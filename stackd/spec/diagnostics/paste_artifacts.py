"""Recognizes non-YAML lines that were pasted into a stack file by accident, to give a better error than the scanner's."""

from __future__ import annotations

import re

from stackd.spec.nodes import SourceText

_LINES = (
    (r"(?:```|~~~)[\w+-]*", "a Markdown code fence", "remove the line"),
    (
        r"(?:<{7}|={7}|>{7}|\|{7})(?: .*)?",
        "a git merge conflict marker",
        "resolve the conflict and remove the markers",
    ),
    (r"(?:diff --git |@@ -\d|--- a/|\+\+\+ b/).*", "part of a patch", "use the original file, or apply the patch"),
    (
        r"(?i:<!doctype|</?(?:html|head|body|pre|code|div|span|p|br)\b).*",
        "HTML markup",
        "download the raw file instead of the web page",
    ),
    (
        r".*&(?:nbsp|gt|lt|amp|quot|#\d+);.*",
        "HTML-escaped",
        "copy the text as displayed in the browser",
    ),
    (r"(?://|/\*|<!--).*", "a comment in another language's syntax", "start comments with #"),
    (r"(?:cat|tee)\b.*<<.*|EOF|\$ \w.*", "a shell command", "remove the line"),
    (r">+ ?(?:[\w-]+:.*)?", "quoted from an email or chat", "remove the > from each line"),
)
_PASTED = tuple((re.compile(pattern), what, hint) for pattern, what, hint in _LINES)

_NUMBERED = re.compile(r"([0-9]{1,6})[:.|]?\s")


def find_pasted_line(source: SourceText, line: int) -> tuple[int, str, str] | None:
    """Find the nearest accidentally pasted non-YAML line at or before `line`, and return its zero-based number, a description
    and a hint.

    Earlier lines are considered only if they are not indented, because indented ones may be part of a block scalar.
    """
    for number in range(min(line, len(source.lines) - 1), -1, -1):
        text = source.lines[number].rstrip()
        text = text.lstrip() if number == line else text
        if has_line_number(text, number):
            return number, "prefixed with its line number", "copy the text without line numbers"
        for pattern, what, hint in _PASTED:
            if pattern.fullmatch(text):
                return number, what, hint
    return None


def has_line_number(text: str, line: int) -> bool:
    """Return True if `text` starts with its own line number, as copied from an editor. `line` is zero-based."""
    found = _NUMBERED.match(text)
    return found is not None and int(found[1]) == line + 1
