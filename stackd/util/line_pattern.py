"""Searches lines of text with regular expressions that users supply. This is the only module that imports RE2.

Python's `re` backtracks, so a pattern such as `(a+)+$` can take years, and it holds the GIL meanwhile. RE2 takes linear time
and releases the GIL.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from typing import Any

from stackd.base.errors import Refused
from stackd.base.terminal_escapes import bytes_without_escapes

MAX_PATTERN_LENGTH = 1000

MAX_PROGRAM_SIZE = 5000
"""Maximum number of instructions in a compiled pattern. The worst-case time per byte is proportional to it."""

_WHOLE_TEXT_SYNTAX = (r"\A", r"\z", r"\C", "-m")
"""Syntax whose meaning changes when lines are searched as one text."""

_NAMES_ESCAPE = re.compile(r"\x1b|(?<!\\)(?:\\\\)*\\(?:x1b|x\{0*1b\}|033|33(?![0-7]))", re.IGNORECASE)
"""Matches the ways in which a pattern writes the escape character."""


class LinePattern:
    """A regular expression in RE2's syntax. Raises Refused("manager.logs.pattern") if it is invalid or too large.

    It searches lines as they are shown, without their colours, unless it names the escape character itself.
    """

    def __init__(self, pattern: str) -> None:
        if len(pattern) > MAX_PATTERN_LENGTH:
            raise _invalid(f"it is longer than {MAX_PATTERN_LENGTH} characters")
        self._regex = _compile(pattern)
        self._can_join = not any(syntax in pattern for syntax in _WHOLE_TEXT_SYNTAX)
        self._wants_escapes = _NAMES_ESCAPE.search(pattern) is not None

    def matching(self, lines: Sequence[bytes]) -> Iterator[int]:
        """Yield the indexes of the lines that contain a match. Lines must not contain newlines."""
        search = self._regex.search
        if not self._can_join:
            yield from (index for index, line in enumerate(lines) if search(self._searched(line)))
            return
        text = self._searched(b"\n".join(lines))  # one call per match is much cheaper than one per line
        index = position = 0
        while index < len(lines) and (found := search(text, position)):
            start = found.start()
            index += text.count(b"\n", position, start)
            yield index
            index, position = index + 1, text.find(b"\n", start) + 1

    def _searched(self, text: bytes) -> bytes:
        return text if self._wants_escapes else bytes_without_escapes(text)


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
