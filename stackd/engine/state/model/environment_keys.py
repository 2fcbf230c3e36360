"""The keys for files that only one environment may use (design/access)."""

from __future__ import annotations

from stackd.base.records import Record
from stackd.engine.state.values import FileKey


class EnvironmentKey(Record):
    """The age keys of an environment, oldest first, and the sources and users that an admin has bound to them."""

    name: str
    keys: tuple[FileKey, ...] = ()
    sources: tuple[str, ...] = ()
    users: tuple[str, ...] = ()
