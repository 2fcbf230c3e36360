"""Searches lines of text with regular expressions that users supply. This is the only module that imports RE2.

Python's `re` backtracks, so a pattern such as `(a+)+$` can take years, and it holds the GIL meanwhile. RE2 takes linear time
and releases the GIL.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from typing import Any

from stackd.base.errors import Refused

MAX_PATTERN_LENGTH = 1000

MAX_PROGRAM_SIZE = 5000
"""Maximum number of instructions in a compiled pattern. The worst-case time per byte is proportional to it."""

_WHOLE_TEXT_SYNTAX = (r"\A", r"\z", r"\C", "-m")
"""Syntax whose meaning changes when lines are searched as one text."""


class LinePattern:
    """A regular expression in RE2's syntax. Raises Refused("manager.logs.pattern") if it is invalid or too large."""

    def __init__(self, pattern: str) -> None:
        if len(pattern) > MAX_PATTERN_LENGTH:
            raise _invalid(f"it is longer than {MAX_PATTERN_LENGTH} characters")
        self._regex = _compile(pattern)
        self._can_join = not any(syntax in pattern for syntax in _WHOLE_TEXT_SYNTAX)

    def matching(self, lines: Sequence[bytes]) -> Iterator[int]:
        """Yield the indexes of the lines that contain a match. Lines must not contain newlines."""
        search = self._regex.search
        if not self._can_join:
            yield from (index for index, line in enumerate(lines) if search(line))
            return
        text, index, position = b"\n".join(lines), 0, 0  # one call per match is much cheaper than one per line
        while index < len(lines) and (found := search(text, position)):
            start = found.start()
            index += text.count(b"\n", position, start)
            yield index
            index, position = index + 1, text.find(b"\n", start) + 1


def _compile(pattern: str) -> Any:
    import re2  # on demand: most daemons never search, and the library takes memory

    options = re2.Options()
    options.log_errors, options.never_nl, options.never_capture = False, True, True
    try:
        re2.compile(pattern.encode(), options)  # so that an error quotes only what the user wrote
        regex = re2.compile(b"(?m)" + pattern.encode(), options)
    except UnicodeEncodeError:
        raise _invalid("it is not valid UTF-8") from None
    except re2.error as error:
        reason = error.args[0]
        raise _invalid(reason.decode(errors="replace") if isinstance(reason, bytes) else str(reason)) from None
    finally:
        re2.purge()  # the module's cache would keep up to 8 MiB for each pattern
    if regex.programsize > MAX_PROGRAM_SIZE:
        raise _invalid("it is too complex")
    return regex


def _invalid(reason: str) -> Refused:
    hint = "use RE2 syntax, which has no backreferences or lookarounds; put a backslash before a literal ( [ * + or ?"
    return Refused("manager.logs.pattern", f"invalid search pattern: {reason}", hint=hint)
