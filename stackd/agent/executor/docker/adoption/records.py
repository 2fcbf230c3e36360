"""The on-disk record of the containers that this node has adopted or replaced. It is written before a container is changed.

Docker can't add labels to an existing container, so this file takes their place. It also keeps each container's original
settings for a rollback.
"""

from __future__ import annotations

import time
from pathlib import Path

import msgspec

from stackd.base.ids import TaskId
from stackd.util.files import write_atomic

OFFER_SECONDS = 600.0
"""Lifetime of an offer. An offer is meant for the tasks of the current command, and a later update must not use it."""

Restart = dict[str, str | int]
"""A Docker restart policy, as JSON."""


class Offer(msgspec.Struct, frozen=True, kw_only=True):
    """A container that a task may adopt or replace. The offer expires OFFER_SECONDS after `at`."""

    container: str
    at: float


class Taken(msgspec.Struct, frozen=True, kw_only=True):
    """A container that a task has adopted.

    `name` and `restart` are its original settings, and `networks` are the cluster networks that it uses. If `released` is set,
    the container keeps running when the task ends.
    """

    task: TaskId
    stack: str
    container: str
    name: str
    restart: Restart
    networks: tuple[str, ...] = ()
    released: bool = False


class Replaced(msgspec.Struct, frozen=True, kw_only=True):
    """A container that `task` replaces. The task starts once the container has stopped, and the container is not removed."""

    task: TaskId
    stack: str
    container: str
    name: str
    restart: Restart


class _Pages(msgspec.Struct, frozen=True, kw_only=True):
    offers: dict[str, Offer] = {}
    taken: dict[str, Taken] = {}
    replaced: tuple[Replaced, ...] = ()


class Ledger:
    """The adoption records in the JSON file at `path`. Offers are keyed by task slot, such as `shop_web.1`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._pages = msgspec.json.decode(path.read_bytes(), type=_Pages) if path.exists() else _Pages()

    def offered(self, slot: str) -> Offer | None:
        found = self._pages.offers.get(slot)
        return found if found is not None and 0 <= time.time() - found.at < OFFER_SECONDS else None

    def offer(self, offers: dict[str, Offer]) -> None:
        """Replace all current offers with `offers`."""
        self._write(msgspec.structs.replace(self._pages, offers=offers))

    def of_task(self, task: TaskId) -> Taken | None:
        return self._pages.taken.get(task)

    def replaced_by(self, task: TaskId) -> Replaced | None:
        return next((one for one in self._pages.replaced if one.task == task), None)

    @property
    def taken(self) -> tuple[Taken, ...]:
        return tuple(self._pages.taken.values())

    def replaced(self, stack: str) -> tuple[Replaced, ...]:
        return tuple(one for one in self._pages.replaced if one.stack == stack)

    @property
    def containers(self) -> frozenset[str]:
        """Return the IDs of all adopted and replaced containers."""
        return frozenset(one.container for one in self.taken) | {one.container for one in self._pages.replaced}

    def take(self, slot: str, taken: Taken) -> None:
        """Record that the task in `slot` has adopted the offered container."""
        pages = msgspec.structs.replace(self._pages, taken={**self._pages.taken, taken.task: taken})
        self._write(_without_offer(pages, slot))

    def replace(self, slot: str, replaced: Replaced) -> None:
        """Record that the task in `slot` replaces the offered container."""
        pages = msgspec.structs.replace(self._pages, replaced=(*self._pages.replaced, replaced))
        self._write(_without_offer(pages, slot))

    def release(self, stack: str, released: bool) -> None:
        """Set whether the stack's adopted containers keep running when their tasks end."""
        taken = {
            task: msgspec.structs.replace(one, released=released) if one.stack == stack else one
            for task, one in self._pages.taken.items()
        }
        self._write(msgspec.structs.replace(self._pages, taken=taken))

    def forget(self, container: str) -> None:
        if container in self.containers:
            taken = {task: one for task, one in self._pages.taken.items() if one.container != container}
            replaced = tuple(one for one in self._pages.replaced if one.container != container)
            self._write(msgspec.structs.replace(self._pages, taken=taken, replaced=replaced))

    def _write(self, pages: _Pages) -> None:
        write_atomic(self._path, msgspec.json.encode(pages), durable=True)
        self._pages = pages


def _without_offer(pages: _Pages, slot: str) -> _Pages:
    return msgspec.structs.replace(pages, offers={name: one for name, one in pages.offers.items() if name != slot})
