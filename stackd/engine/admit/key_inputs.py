"""The command that changes the key of an environment."""

from __future__ import annotations

from typing import ClassVar

from stackd.base.records import Record
from stackd.engine.state.values import FileKey, Principal


class ChangeEnvironmentKey(Record):
    """Command to add `key` to the environment `name`, or to bind `sources` and `users` to its keys. With `only_first`, an
    environment that has a key gets no other. `unbind` removes the bindings instead.
    """

    needs_level: ClassVar[int] = 7

    name: str
    principal: Principal
    key: FileKey | None = None
    only_first: bool = False
    sources: tuple[str, ...] = ()
    users: tuple[str, ...] = ()
    unbind: bool = False
