"""Detects invisible Unicode characters and lookalikes of spaces, quotes, dashes and colons.

Word processors, web pages, chat programs and input methods insert them. They can be intentional, so they are reported only
where YAML syntax is expected, or in text that is otherwise ASCII.
"""

from __future__ import annotations

import re
import unicodedata

from stackd.spec.nodes import shortened

_INVISIBLE = "\u00ad\u180e\u200b\u200e\u200f\u202a-\u202e\u2060-\u2064\u2066-\u206f\ufeff"
_BLANKS = "\u00a0\u1680\u2000-\u200a\u202f\u205f\u3000"
_WIDE = "\uff01-\uff5e"
"""The fullwidth forms of ASCII characters."""

_QUOTES = {
    **dict.fromkeys("\u201c\u201d\u201e\u201f\u00ab\u00bb\u2033\u301d\u301e", '"'),
    **dict.fromkeys("\u2018\u2019\u201a\u201b\u2032\u00b4", "'"),
}
_DASHES = dict.fromkeys("\u2010\u2011\u2012\u2013\u2014\u2015\u2022\u2212\u30fc", "-")
_COLONS = dict.fromkeys("\u2236\ua789\u02d0", ":")
# ambiguous on purpose
_LETTERS = dict(zip("АВЕКМНОРСТХаеорсухіјѕΑΒΕΖΗΙΚΜΝΟΡΤΥΧοℓ", "ABEKMHOPCTXaeopcyxijsABEZHIKMNOPTYXol", strict=True))  # noqa: RUF001
_ASCII_EQUIVALENTS = _QUOTES | _DASHES | _COLONS | _LETTERS

_SIGNS = "".join({**_QUOTES, **_DASHES}).replace("-", "\\-")
_IN_SYNTAX = re.compile(
    f"[{_INVISIBLE}{_BLANKS}{''.join(_COLONS)}{_WIDE}]"  # anywhere
    rf"|(?<![^\s:=\[{{(,-])[{_SIGNS}]"  # at the start of a value
    f"|(?<=[A-Za-z])[{''.join(_LETTERS)}]|[{''.join(_LETTERS)}](?=[A-Za-z])"  # next to an ASCII letter
)
_IN_VALUE = re.compile(
    f"[{_INVISIBLE}{_BLANKS}{_WIDE}]"
    r"|(?:^|(?<=[\s=]))[\u2012-\u2015\u2212](?=\w)"  # the dash of a command-line option
    # quotes around the whole value
    r"|(?:^|(?<==))[\u201c\u201e\u2018\u201a](?=[^\u201c\u201d\u2018\u2019]*[\u201c\u201d\u2018\u2019]$)"
)


def find_in_syntax(text: str) -> int | None:
    """Return the index of an invisible or lookalike Unicode character, such as a curly quote, in a place where YAML syntax was
    probably meant, or None.
    """
    found = None if text.isascii() else _IN_SYNTAX.search(text)
    return found.start() if found else None


def find_in_value(text: str) -> int | None:
    """Return the index of an invisible or lookalike Unicode character, such as a non-breaking space, that was probably pasted
    into a stack file value by accident, or None.

    Multi-line values and text in other languages are skipped, since they use such characters legitimately.
    """
    if text.isascii() or "\n" in text:
        return None
    found = _IN_VALUE.search(text)
    rest = re.sub(f"[{_INVISIBLE}{_BLANKS}{_WIDE}{_SIGNS}]", "", text)
    return found.start() if found and rest.isascii() else None


def hint_for(text: str, at: int) -> str:
    """Return a hint that names the lookalike or invisible character at index `at`, says where it is, and says what to type
    instead.
    """
    character, before = text[at], text[:at].split()[-1:]
    name = unicodedata.name(character, "unnamed character").lower()
    location = f'after "{shortened(before[0], 30)}"' if before else "at the start"
    article = "an" if name[0] in "aeiou" else "a"
    return f"found {article} {name} (U+{ord(character):04X}) {location}: {_remedy(character)}"


def _remedy(character: str) -> str:
    if re.fullmatch(f"[{_INVISIBLE}]", character):
        return "remove it"
    replacement = _ASCII_EQUIVALENTS.get(character) or unicodedata.normalize("NFKC", character)
    return "replace it with a regular space, or remove it" if replacement.isspace() else f"replace it with {replacement}"
