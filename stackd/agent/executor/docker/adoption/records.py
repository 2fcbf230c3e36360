"""The on-disk record of the Compose and Swarm containers that this node's tasks have taken over or replaced. It is written
before a container is changed.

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
"""Time for which a Compose or Swarm container stays reserved for takeover by a task. The reservation is meant for the current
`apply --in-place` command, not for later updates.
"""

DockerRestartPolicy = dict[str, str | int]
"""A Docker restart policy, as JSON."""


class ContainerOffer(msgspec.Struct, frozen=True, kw_only=True):
    """A running Compose or Swarm container that is reserved for a task to take over or replace, until OFFER_SECONDS after the
    time `at`.
    """

    container: str
    at: float


class AdoptedContainer(msgspec.Struct, frozen=True, kw_only=True):
    """A container that Compose or Swarm started, and that a stackd task has taken over without a restart.

    `name` and `restart` are its original settings, and `networks` are the cluster networks that it uses. If `released` is set,
    the container keeps running when the task ends.
    """

    task: TaskId
    stack: str
    container: str
    name: str
    restart: DockerRestartPolicy
    networks: tuple[str, ...] = ()
    released: bool = False


class ReplacedContainer(msgspec.Struct, frozen=True, kw_only=True):
    """A Compose or Swarm container that is stopped so that `task` can start in its place. The container is kept for a
    rollback.
    """

    task: TaskId
    stack: str
    container: str
    name: str
    restart: DockerRestartPolicy


class _AdoptionRecords(msgspec.Struct, frozen=True, kw_only=True):
    offers: dict[str, ContainerOffer] = {}
    taken: dict[str, AdoptedContainer] = {}
    replaced: tuple[ReplacedContainer, ...] = ()
    aside: dict[str, AdoptedContainer] = {}
    """Those that have outlasted their tasks, by container. They can be handed back again once a task has taken them over."""


class AdoptionStore:
    """The JSON file at `path` that records which Compose and Swarm containers stackd's tasks may take over, have taken over or
    have replaced. Task slots are named like `shop_web.1`.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self._records = msgspec.json.decode(path.read_bytes(), type=_AdoptionRecords) if path.exists() else _AdoptionRecords()

    def offered(self, slot: str) -> ContainerOffer | None:
        found = self._records.offers.get(slot)
        return found if found is not None and 0 <= time.time() - found.at < OFFER_SECONDS else None

    def offer(self, offers: dict[str, ContainerOffer]) -> None:
        """Replace the list of running Compose or Swarm containers that tasks may take over. `offers` is keyed by task slot,
        such as `shop_web.1`.
        """
        self._write(msgspec.structs.replace(self._records, offers=offers))

    def adopted_by(self, task: TaskId) -> AdoptedContainer | None:
        return self._records.taken.get(task)

    def replaced_by(self, task: TaskId) -> ReplacedContainer | None:
        return next((one for one in self._records.replaced if one.task == task), None)

    @property
    def adopted(self) -> tuple[AdoptedContainer, ...]:
        return tuple(self._records.taken.values())

    def replaced(self, stack: str) -> tuple[ReplacedContainer, ...]:
        return tuple(one for one in self._records.replaced if one.stack == stack)

    @property
    def containers(self) -> frozenset[str]:
        """Return the IDs of all Compose and Swarm containers that tasks have taken over or replaced."""
        adopted = (*self.adopted, *self._records.aside.values())
        return frozenset(one.container for one in adopted) | {one.container for one in self._records.replaced}

    def record_adopted(self, slot: str, taken: AdoptedContainer) -> None:
        """Record that the task in `slot` has taken over the running Compose or Swarm container that was reserved for it."""
        records = msgspec.structs.replace(self._records, taken={**self._records.taken, taken.task: taken})
        self._write(_without_offer(records, slot))

    def record_replaced(self, slot: str, replaced: ReplacedContainer) -> None:
        """Record that the task in `slot` replaces the Compose or Swarm container that was reserved for it, instead of keeping
        it running.
        """
        records = msgspec.structs.replace(self._records, replaced=(*self._records.replaced, replaced))
        self._write(_without_offer(records, slot))

    def set_aside(self, container: str) -> None:
        """Record that a container, if it was taken over from Compose or Swarm, no longer has a task."""
        for task, adopted in self._records.taken.items():
            if adopted.container == container:
                taken = {other: one for other, one in self._records.taken.items() if other != task}
                aside = {**self._records.aside, container: adopted}
                self._write(msgspec.structs.replace(self._records, taken=taken, aside=aside))
                return

    def pass_on(self, container: str, task: TaskId) -> None:
        """Undo `set_aside` in favour of another task."""
        aside = dict(self._records.aside)
        if (adopted := aside.pop(container, None)) is not None:
            taken = {**self._records.taken, task: msgspec.structs.replace(adopted, task=task)}
            self._write(msgspec.structs.replace(self._records, taken=taken, aside=aside))

    def release(self, stack: str, released: bool) -> None:
        """Set whether the containers that the stack took over from Compose or Swarm keep running when their tasks end, as a
        rollback requires.
        """
        taken = {
            task: msgspec.structs.replace(one, released=released) if one.stack == stack else one
            for task, one in self._records.taken.items()
        }
        self._write(msgspec.structs.replace(self._records, taken=taken))

    def forget(self, container: str) -> None:
        if container in self.containers:
            taken = {task: one for task, one in self._records.taken.items() if one.container != container}
            replaced = tuple(one for one in self._records.replaced if one.container != container)
            aside = {other: one for other, one in self._records.aside.items() if other != container}
            self._write(msgspec.structs.replace(self._records, taken=taken, replaced=replaced, aside=aside))

    def _write(self, records: _AdoptionRecords) -> None:
        write_atomic(self._path, msgspec.json.encode(records), durable=True)
        self._records = records


def _without_offer(records: _AdoptionRecords, slot: str) -> _AdoptionRecords:
    return msgspec.structs.replace(records, offers={name: one for name, one in records.offers.items() if name != slot})
