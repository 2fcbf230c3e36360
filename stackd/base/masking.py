"""Removal of known private values from messages."""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import replace

from stackd.base.errors import Problem

MIN_LENGTH = 4
"""Length of the shortest value that is masked. Shorter ones occur in most messages by chance."""

_END_LENGTH = 8
"""Number of characters at either end by which a shortened value is recognized."""

_PART = re.compile(r"""[^\s"'`\\,:;=@/…]+""")
_SHELL_WORD = re.compile(r"""[^\s"'\\]+""")
_PLAIN_WORD = re.compile(r"[A-Z]?[a-z]{1,10}")
_NAME_CHARACTER = r"[\w./-]"
_ORDINARY = re.compile(r"-{0,2}[a-z]{1,10}")


def is_ordinary_word(text: str) -> bool:
    """Return True for a word such as `start` or `postgres`, which a message may contain for reasons of its own."""
    return _ORDINARY.fullmatch(text) is not None


class Mask:
    """Replaces private values in text, also after a parser has split, quoted, shortened or lower-cased them.

    `labels` has the replacement for each value. Nothing is replaced inside one of the `public` names: its reader knows the
    name, and would learn the value from the gap. A value that reaches beyond the name is replaced whole.
    """

    def __init__(self, labels: Mapping[str, str], public: Iterable[str] = ()) -> None:
        self._public = set(filter(None, public))
        kept = {name.lower() for name in self._public}
        forms = {form.lower(): label for value, label in labels.items() for form in _forms(value) if len(form) >= MIN_LENGTH}
        self._labels = forms
        self._words: dict[re.Pattern[str], str] = {}
        for value, label in labels.items():
            self._add_words(value, label, lambda word: not is_ordinary_word(word))
        parts = {form: label for form, label in forms.items() if len(form) > _END_LENGTH and _PART.fullmatch(form)}
        parts = {part: label for part, label in parts.items() if part not in kept}
        self._starts = {part[:_END_LENGTH]: label for part, label in parts.items()}
        self._ends = {part[-_END_LENGTH:]: label for part, label in parts.items()}

    @classmethod
    def of_variables(cls, variables: Iterable[tuple[str, str]], public: Iterable[str] = ()) -> Mask:
        """Return a mask that replaces the value of each (name, value) pair with `${NAME}`."""
        named = {value: f"${{{name}}}" for name, value in sorted(variables)}
        pieces = {word: label for value, label in named.items() for word in _SHELL_WORD.findall(_without_plain_words(value))}
        mask = cls(pieces | named, public)
        for value, label in named.items():
            mask._add_words(value, label, is_ordinary_word)
        return mask

    def _add_words(self, value: str, label: str, is_wanted: Callable[[str], bool]) -> None:
        """Recognize the plain words of a value that has several, but only as splitting it would leave them.

        `Default Project` says nothing about the folder `shop-project`, and masking it there would reveal the word.
        """
        words = value.split()
        if len(words) < 2:
            return
        for index, word in enumerate(words):
            if len(word) >= MIN_LENGTH and _PLAIN_WORD.fullmatch(word) and is_wanted(word):
                before = f"(?<!{_NAME_CHARACTER})" if index else ""
                after = r"(?![\w/-]|\.\w)" if index < len(words) - 1 else ""
                self._words[re.compile(before + word + after)] = label

    def __call__(self, text: str) -> str:
        pieces, done = [], 0
        for start, end, label in sorted(self._private_spans(text), key=lambda span: (span[0], -span[1])):
            if start >= done:
                pieces += [text[done:start], label]
            done = max(done, end)
        return "".join(pieces) + text[done:]

    def problem(self, problem: Problem) -> Problem:
        """Mask the message and the hint of an error in a stack file."""
        return replace(problem, message=self(problem.message), hint=problem.hint and self(problem.hint))

    def _private_spans(self, text: str) -> Iterator[tuple[int, int, str]]:
        names = [name for name in self._public if name in text]
        for start, end, label in self._spans(text):
            is_in_name = any(name in text[max(0, end - len(name)) : start + len(name)] for name in names)
            if not is_in_name:
                yield start, end, label

    def _spans(self, text: str) -> Iterator[tuple[int, int, str]]:
        lowered = text.lower()
        for form, label in self._labels.items():
            if form in lowered:
                yield from ((*found.span(), label) for found in re.finditer(re.escape(form), text, re.IGNORECASE))
        for word, label in self._words.items():
            yield from ((*found.span(), label) for found in word.finditer(text))
        for part in _PART.finditer(text) if self._starts else ():
            is_head = "..." in part[0] or text.startswith("…", part.end())
            known = self._starts if is_head else self._ends if text.endswith("…", 0, part.start()) else {}
            yield from ((*part.span(), label) for end, label in known.items() if end in part[0].lower())


def _forms(value: str) -> Iterator[str]:
    """Yield the forms in which a message may quote a value or its parts."""
    yield from (value, json.dumps(value, ensure_ascii=False)[1:-1], ascii(value)[1:-1])
    rest = _without_plain_words(value)
    yield from (part for pattern in (_SHELL_WORD, _PART) for part in pattern.findall(rest) if not is_ordinary_word(part))


def _without_plain_words(value: str) -> str:
    words = value.split()
    return value if len(words) < 2 else " ".join(word for word in words if not _PLAIN_WORD.fullmatch(word))
