"""Chooses stack file keys for imported objects, so that deploying the file produces the same object names."""

from __future__ import annotations

import re
from itertools import chain

from stackd.base.errors import StackdError
from stackd.spec.names import scoped
from stackd.spec.syntax.shorthand import stack_name

_NOT_IN_NAMES = re.compile(r"[^a-z0-9_-]+")
_NOT_IN_KEYS = re.compile(r"[^A-Za-z0-9_.-]+")
_FIRST = re.compile(r"^[^A-Za-z0-9]+")


def folder_of(stack: str) -> str:
    """Return the name of the directory to write an imported Docker stack to, which also becomes its name in stackd: the same
    name if stackd accepts it, else a sanitized version.
    """
    try:
        return stack_name(stack)
    except StackdError:
        return _FIRST.sub("", _NOT_IN_NAMES.sub("-", stack.lower()))[:60] or "stack"


class KeyAllocator:
    """Chooses unique keys for imported Docker objects in one section of a generated stack file, such as `volumes`. `stack` is
    the stack's name in Docker, and `folder` is its new name in stackd.
    """

    def __init__(self, stack: str, folder: str) -> None:
        self._prefix = scoped(stack, "")
        self._folder = folder
        self._names: dict[str, str] = {}

    def key(self, name: str) -> str:
        """Return a unique stack file key for the Docker object called `name`, without the stack prefix if possible (`data` for
        `shop_data`).
        """
        inner = name.removeprefix(self._prefix)
        for key in chain((_key(inner), _key(name)), (f"{_key(name)}_{number}" for number in range(2, 1000))):
            if self._names.setdefault(key, name) == name:
                return key
        raise StackdError("cli.import.names", f"too many objects have names similar to {name}")

    def explicit_name(self, name: str) -> str | None:
        """Return the explicit `name:` that an imported object needs to keep its Docker name, or None if its stack file key
        already produces that name.
        """
        return None if scoped(self._folder, self.key(name)) == name else name


def _key(name: str) -> str:
    return _FIRST.sub("", _NOT_IN_KEYS.sub("_", name)) or "x"
