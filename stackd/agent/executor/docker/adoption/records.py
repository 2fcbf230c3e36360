"""What this node has taken over from others on its engine: one small file, written before anything is done to a container.

Labels can't be put on a container that is there, so this stands in for them. It holds what a container was like before, for the
way back.
"""

from __future__ import annotations

import time
from pathlib import Path

import msgspec

from stackd.base.ids import TaskId
from stackd.util.files import write_atomic

OFFER_SECONDS = 600.0
"""An offer is for the tasks that a command is about to make; a later update must not take it up."""

Restart = dict[str, str | int]
"""The engine's restart policy."""


class Offer(msgspec.Struct, frozen=True, kw_only=True):
    """A container that a task may have, or whose place it may take, for OFFER_SECONDS from `at`."""

    container: str
    at: float


class Taken(msgspec.Struct, frozen=True, kw_only=True):
    """A container that is a task now. `name` and `restart` are what it had; `networks` are the cluster's that it uses.
    `released`: it is to be let go instead of stopped."""

    task: TaskId
    stack: str
    container: str
    name: str
    restart: Restart
    networks: tuple[str, ...] = ()
    released: bool = False


class Replaced(msgspec.Struct, frozen=True, kw_only=True):
    """A container that a task stands in for: `task` starts once it has ended. It stays, stopped."""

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
    """The file at `path`. `offers` are containers that the next tasks may take, by their slots: `shop_web.1`."""

    def __init__(self, path: Path) -> None:
        self._path = path
        self._pages = msgspec.json.decode(path.read_bytes(), type=_Pages) if path.exists() else _Pages()

    def offered(self, slot: str) -> Offer | None:
        found = self._pages.offers.get(slot)
        return found if found is not None and 0 <= time.time() - found.at < OFFER_SECONDS else None

    def offer(self, offers: dict[str, Offer]) -> None:
        """From now on these, and no earlier ones."""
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
        """All that is in here in any way, except what is only offered."""
        return frozenset(one.container for one in self.taken) | {one.container for one in self._pages.replaced}

    def take(self, slot: str, taken: Taken) -> None:
        """The task in the slot has the container that was offered."""
        pages = msgspec.structs.replace(self._pages, taken={**self._pages.taken, taken.task: taken})
        self._write(_without_offer(pages, slot))

    def replace(self, slot: str, replaced: Replaced) -> None:
        """The task in the slot takes its place."""
        pages = msgspec.structs.replace(self._pages, replaced=(*self._pages.replaced, replaced))
        self._write(_without_offer(pages, slot))

    def release(self, stack: str, released: bool) -> None:
        """Let go of the stack's containers when their tasks end, or not after all."""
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
