"""The text that stands for an encrypted variable in a spec, as in `${DB_PASSWORD@.env.enc}` (design/stack-files). Pure.

It names the variable and its file. It has no space, quote or `=`, so it survives the splitting of commands and of NAME=VALUE.
"""

from __future__ import annotations

import re
from collections.abc import Callable

from stackd.base.errors import StackdError
from stackd.spec.files import MAX_SECRET_BYTES

PLACEHOLDER = re.compile(r"\$\{(?P<name>[\w.-]+)@(?P<label>[\w./+-]+)\}", re.ASCII)

Lookup = Callable[[re.Match[str]], str | None]
"""Returns the value for a match of PLACEHOLDER, or None if it is ordinary text that only looks like one."""


def placeholder(name: str, label: str) -> str:
    return f"${{{name}@{label}}}"


def fill(text: str, lookup: Lookup) -> str:
    """Replace the placeholders in `text`, but none in their values. Raises StackdError if the values are too long."""
    characters_left = MAX_SECRET_BYTES

    def value_of(found: re.Match[str]) -> str:
        nonlocal characters_left
        value = lookup(found)
        if value is None:
            return found[0]
        characters_left -= len(value)
        if characters_left < 0:
            message = f"${{{found['name']}}} makes a value longer than {MAX_SECRET_BYTES} characters"
            raise StackdError("spec.limit.size", message)
        return value

    return PLACEHOLDER.sub(value_of, text)
