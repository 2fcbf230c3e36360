"""The form of `x-stackd.ready`, the request that a new task must answer (design/releases)."""

from __future__ import annotations

import re

import msgspec

from stackd.base.errors import StackdError
from stackd.spec.nodes import shortened

PATH_LENGTH_MAX = 1024

_PATH = re.compile(r'/[!"$-~]*')
"""Visible ASCII without `#`, so that a path can't end the request line or add a header."""


class ReadyDocument(msgspec.Struct, frozen=True, kw_only=True):
    """The key as one file has it. An override file may give only one of the values."""

    path: str = ""
    port: int = 0


def ready_path(text: str) -> str:
    """Return `text` if it can be the target of an HTTP request. Raises StackdError."""
    if len(text) > PATH_LENGTH_MAX:
        raise StackdError("spec.value.form", f"the path to request has more than {PATH_LENGTH_MAX} characters")
    if not _PATH.fullmatch(text):
        hint = "write a path such as /up, and percent-encode spaces and special characters"
        raise StackdError("spec.value.form", f"{shortened(text)!r} is not a path that can be requested", hint=hint)
    return text
