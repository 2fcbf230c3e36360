"""Hides private values in the excerpts of logs that views carry, as notifications do.

An excerpt is masked only with the values of its own stacks. Otherwise a task could print guesses, and the gaps would confirm
another stack's secret.
"""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import Any

import msgspec

from stackd.base.ids import BlobDigest
from stackd.base.masking import Mask
from stackd.base.terminal_escapes import without_escapes
from stackd.engine.state.view import View
from stackd.redaction.render import CHECK_OUTPUT
from stackd.redaction.running_values import mask_of_stacks
from stackd.spec.stack.redact import HIDDEN

OpenBlob = Callable[[bytes, BlobDigest], bytes]

Stacks = tuple[str, ...]

EXCERPT_FIELDS = frozenset({"evidence", "last_lines", "failed_check"})
"""The fields of views that hold what a task or a build has printed."""

_POINTS = "points"
"""The field with the numbers of a plot, which are too many to search."""

_URL_PASSWORD = re.compile(r"(://[^\s/:@]*:)[^\s/]+(?=@)")
"""An excerpt in the history outlasts the version whose values it quotes."""


class ExcerptMask:
    """Masks the excerpts at any depth of a response. It is valid for one state of the cluster."""

    def __init__(self, view: View, open_blob: OpenBlob) -> None:
        self._view = view
        self._open_blob = open_blob
        self._masks: dict[Stacks, Mask] = {}

    def __call__[T](self, response: T) -> T:
        """Return `response` masked, or itself if it has nothing to hide."""
        masked: T = self._masked(response, (), is_excerpt=False)
        return masked

    def _masked(self, value: Any, stacks: Stacks, *, is_excerpt: bool) -> Any:
        if isinstance(value, str) and is_excerpt:
            return self._hide(value, stacks)
        if isinstance(value, str):
            return CHECK_OUTPUT.sub(lambda output: self._hide(output[0], stacks) if stacks else "", value)
        if isinstance(value, tuple) and value:
            items = tuple(self._masked(item, stacks, is_excerpt=is_excerpt) for item in value)
            return value if items == value else items
        if isinstance(value, msgspec.Struct):
            return self._masked_fields(value, self._stacks_of(value) or stacks)
        return value

    def _masked_fields(self, record: msgspec.Struct, stacks: Stacks) -> msgspec.Struct:
        changes = {}
        for name, value in msgspec.structs.asdict(record).items():
            if not value or name == _POINTS:
                continue
            if (masked := self._masked(value, stacks, is_excerpt=name in EXCERPT_FIELDS)) != value:
                changes[name] = masked
        return msgspec.structs.replace(record, **changes) if changes else record

    def _hide(self, text: str, stacks: Stacks) -> str:
        if stacks not in self._masks:
            self._masks[stacks] = mask_of_stacks(self._view, stacks, self._open_blob)
        return _URL_PASSWORD.sub(rf"\1{HIDDEN}", self._masks[stacks](without_escapes(text)))

    def _stacks_of(self, record: msgspec.Struct) -> Stacks:
        """Return the stacks that a view is about, or () if it doesn't say."""
        if stack := _text(record, "stack"):
            return (stack,)
        if service := self._view.service_named(_text(record, "service") or _text(record, "task").rpartition(".")[0]):
            return (service.stack,)
        stacks = getattr(record, "stacks", ())
        if isinstance(stacks, tuple) and stacks and isinstance(stacks[0], str):
            return stacks
        if source := _text(record, "source"):
            return tuple(row.name for row in self._view.stacks.values() if row.owner.source == source)
        return ()


def _text(record: msgspec.Struct, name: str) -> str:
    value = getattr(record, name, "")
    return value if isinstance(value, str) else ""
