"""A simulated container host: the state that survives an agent restart, and the behaviour of fake images.

An image's name determines how its containers behave, so a stack file alone can describe a scenario:

    img:missing               can't be pulled
    img:fails-at-start        fails to start
    img:exits-1-after-2s      runs for two seconds, then exits with code 1
    img:starts-in-30s         starts at once, and passes its health check after 30 seconds
    img:pulls-in-60s          slow to prepare
    img:stops-in-8s           slow to stop
    anything else             runs until it is stopped
"""

from __future__ import annotations

import asyncio
import errno
import random
import re
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Iterable
from dataclasses import dataclass, field
from pathlib import PurePosixPath
from typing import NamedTuple

from stackd.agent.tasks.lease import LeaseRecord
from stackd.agent.tasks.state_store import StoredTask
from stackd.base.ids import ServiceId, TaskId
from stackd.base.records import decoder, encode
from stackd.base.time import Instant
from stackd.engine.state.status import ListeningSocket
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import NodeDescription
from stackd.engine.state.values.data_identity import (
    DataIdentity,
    ExpectedCopy,
)
from stackd.images.model import ImageSettings
from stackd.spec.stack import Resources

_EXITS = re.compile(r":exits-(\d+)-after-(\d+)s")
_SLOW = re.compile(r":(pulls|starts|stops|works)-in-(\d+)s")


@dataclass(frozen=True, slots=True)
class ImageBehaviour:
    """Behaviour of a fake image's containers.

    A duration of None means a random delay chosen by the host. If `exits_after` is None, the container never exits.
    """

    missing: bool = False
    fails_at_start: bool = False
    pull_seconds: float | None = None
    start_seconds: float | None = None
    stop_seconds: float | None = None
    exit_code: int = 0
    exits_after: float | None = None
    regular_check_seconds: float = 0.0
    """Time from being healthy until a regular check notices it, as on Docker."""
    sockets: tuple[ListeningSocket, ...] | None = None
    """The sockets that the program opens after `listen_seconds`, or None if its node can't see them."""
    listen_seconds: float = 0.0
    writes: bool = True
    """The program writes to all its volumes as soon as it starts."""
    work_seconds: float | None = None
    """The time that it works on after its stop signal, unless it is killed."""


def behaviour_of(image: str) -> ImageBehaviour:
    """Parse a fake image's name into its behaviour."""
    slow = {kind: float(amount) for kind, amount in _SLOW.findall(image)}
    exits = _EXITS.search(image)
    return ImageBehaviour(
        missing=":missing" in image,
        fails_at_start=":fails-at-start" in image,
        pull_seconds=slow.get("pulls"),
        start_seconds=slow.get("starts"),
        work_seconds=slow.get("works"),
        stop_seconds=slow.get("stops"),
        exit_code=int(exits[1]) if exits else 0,
        exits_after=float(exits[2]) if exits else None,
    )


class FencedSlot(NamedTuple):
    """A replica slot of a service whose tasks must never run on two hosts at once."""

    service_id: ServiceId
    number: int


@dataclass
class Container:
    """The simulated container of one task.

    `exit_code` is None until it exits. It is healthy from `healthy_at`, in event loop time. `fenced` is its replica slot if
    that must never run on two hosts at once. `slot` is the slot's display name, and `volumes` are the volumes that it mounts.
    `image` and the contents of its `secrets` are set when it starts. `files` are what its tasks have written outside
    volumes, and `kept_as` is their name in `FakeHost.kept` once they have been set aside.
    """

    task_id: TaskId
    fenced: FencedSlot | None = None
    slot: str = ""
    volumes: tuple[str, ...] = ()
    image: str = ""
    secrets: tuple[bytes, ...] = ()
    published: tuple[int, ...] = ()
    has_mounts: bool = False
    pid: int = 0
    running: bool = False
    paused: bool = False
    exit_code: int | None = None
    healthy_at: float = 0.0
    listens_at: float = 0.0
    ended: asyncio.Event = field(default_factory=asyncio.Event)
    lines: list[tuple[Instant, bytes]] = field(default_factory=list)
    files: dict[str, str] = field(default_factory=dict)
    kept_as: str = ""
    hostname: str = ""
    is_interrupted: bool = False


class MemoryTaskStates:
    """In-memory replacement for the agent's state files.

    `full` makes writes fail with ENOSPC. `moves` counts task state transitions.
    """

    def __init__(self) -> None:
        self.moves: Counter[tuple[TaskState, TaskState]] = Counter()
        self._tasks: dict[TaskId, bytes] = {}
        self._states: dict[TaskId, TaskState] = {}
        self._lease: LeaseRecord | None = None
        self._paused: tuple[TaskId, ...] = ()
        self._volumes: tuple[ExpectedCopy, ...] = ()
        self._leaving: tuple[str, ...] = ()
        self._decode = decoder(StoredTask).decode
        self.full = False

    def load(self) -> tuple[StoredTask, ...]:
        return tuple(self._decode(data) for _, data in sorted(self._tasks.items()))

    def save(self, task: StoredTask) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, "no space left on device")
        task_id, state = task.assignment.id, task.status.state
        before = self._states.get(task_id)
        if before is None:  # a new task: the manager assigned it before the agent accepted or dropped it
            is_dropped = state is TaskState.SHUTDOWN and task.status.exit_code is None and not task.status.container_id
            before = TaskState.ASSIGNED if state is TaskState.ACCEPTED or is_dropped else state
        if state is not before:
            self.moves[before, state] += 1
        self._states[task_id] = state
        self._tasks[task_id] = encode(task)

    def delete(self, task_id: TaskId) -> None:
        self._tasks.pop(task_id, None)
        self._states.pop(task_id, None)

    def check(self) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, "no space left on device")

    def load_lease(self) -> LeaseRecord | None:
        return self._lease

    def save_lease(self, note: LeaseRecord) -> None:
        if self.full:
            raise OSError(errno.ENOSPC, "no space left on device")
        self._lease = note

    def load_paused(self) -> tuple[TaskId, ...]:
        return self._paused

    def save_paused(self, tasks: tuple[TaskId, ...]) -> None:
        if self.full and tasks:
            raise OSError(errno.ENOSPC, "no space left on device")
        self._paused = tasks

    def load_volumes(self) -> tuple[ExpectedCopy, ...]:
        return self._volumes

    def save_volumes(self, copies: tuple[ExpectedCopy, ...]) -> None:
        self._volumes = copies

    def load_leaving(self) -> tuple[str, ...]:
        return self._leaving

    def save_leaving(self, volumes: tuple[str, ...]) -> None:
        if self.full and volumes:
            raise OSError(errno.ENOSPC, "no space left on device")
        self._leaving = volumes


CAPACITY = Resources(nano_cpus=8_000_000_000, memory_bytes=16 * 1024**3)
"""Default resources of a simulated host."""


@dataclass(slots=True)
class FakeVolume:
    """A named volume on a simulated disk: the rows that tasks have written, and the identity that the agent has stored."""

    rows: tuple[int, ...] = ()
    mark: DataIdentity | None = None
    is_mounted: bool = True
    """False for the bare mount point of a host folder. Each folder has a disk of its own."""
    file: str = "rows"
    """The path of the rows in the volume."""
    writers: list[str] = field(default_factory=list)
    """The image of each process that has written to it, in order."""


def have_common_files(names: Iterable[str], others: Collection[str]) -> bool:
    """Return True if any two of these volumes and folders are the same, or one is inside the other."""
    pairs = ((PurePosixPath(name), PurePosixPath(other)) for name in names for other in others)
    return any(one.is_relative_to(other) or other.is_relative_to(one) for one, other in pairs)


class FakeHost:
    """The containers, Docker Engine and disk of one simulated node.

    `starts` counts the starts of each task, which must never exceed one. `description` is what the agent reports about the
    node. If `registry_up` is False, image pulls fail. `watchers` are called for each container that starts, and
    `exit_watchers` for each that exits. `behaviour_of` says what an image does on this host.
    """

    def __init__(self, hostname: str, entropy: random.Random) -> None:
        self.hostname = hostname
        self.description = NodeDescription(
            hostname=hostname,
            os="linux",
            arch="x86_64",
            resources=CAPACITY,
            executors=("fake",),
            engine_version="1",
            features=("ports-map",),
        )
        self.containers: dict[TaskId, Container] = {}
        self.keeps_containers = False
        """If True, the executor has a `StorageBackend`."""
        self.kept: dict[str, dict[str, str]] = {}
        """The files of the containers that were set aside, by name."""
        self.borrowed: dict[TaskId, str] = {}
        """The name of the container that each task has taken over."""
        self.volumes: dict[str, FakeVolume] = {}
        self.image_settings: dict[str, ImageSettings] = {}
        self.image_files: dict[str, dict[str, str]] = {}
        self.states = MemoryTaskStates()
        self.starts: Counter[TaskId] = Counter()
        self.boots = 0
        self.write_check_seconds = 0.1
        self.registry_up = True
        self.registry_is_overloaded = False
        """If True, pulls fail with an error that the agent retries."""
        self.busy_ports: set[int] = set()
        """The ports on which programs listen that aren't tasks."""
        self.prefetched: dict[str, float] = {}
        """The time at which the pull of each image that was asked for ahead ends."""
        self.watchers: list[Callable[[FakeHost, Container], None]] = []
        self.exit_watchers: list[Callable[[FakeHost, Container], None]] = []
        self.start_gates: list[Callable[[Container], Awaitable[None]]] = []
        """Each is awaited right before a container's process starts."""
        self.behaviour_of: Callable[[str], ImageBehaviour] = behaviour_of
        self._engine_up = True
        self._engine_dead_since = 0.0
        self._is_agent_running = False
        self._operational_since = 0.0
        self._entropy = entropy
        self._pids = 1000

    @property
    def engine_dead_since(self) -> float:
        """Return the event loop time at which the Docker Engine failed, or 0 while it is up."""
        return self._engine_dead_since

    @property
    def engine_up(self) -> bool:
        return self._engine_up

    @engine_up.setter
    def engine_up(self, up: bool) -> None:
        if up or self._engine_up:
            self._engine_dead_since = 0.0 if up else asyncio.get_running_loop().time()
        self._engine_up = up
        self._operational_since = asyncio.get_running_loop().time()

    def set_agent_running(self, is_running: bool) -> None:
        """Record that an agent has started or stopped on this host."""
        self._is_agent_running = is_running
        self._operational_since = asyncio.get_running_loop().time()

    @property
    def operational_seconds(self) -> float:
        """Return how long the agent and the Docker Engine have both been up. Stopping a container needs both."""
        return (
            asyncio.get_running_loop().time() - self._operational_since if self._is_agent_running and self._engine_up else 0.0
        )

    def delay(self, specified: float | None, low: float, high: float) -> float:
        """Return the operation delay that a fake image's name specifies, or else a random delay between `low` and `high`."""
        return self._entropy.uniform(low, high) if specified is None else specified

    def create(
        self, task_id: TaskId, fenced: FencedSlot | None = None, slot: str = "", volumes: tuple[str, ...] = ()
    ) -> Container:
        """Return the task's container, creating it if necessary."""
        name = self.borrowed.get(task_id, "")
        files = self.kept[name] if name else {}
        return self.containers.setdefault(task_id, Container(task_id, fenced, slot, volumes, files=files, kept_as=name))

    def start(self, container: Container, behaviour: ImageBehaviour) -> None:
        """Start the container's process, or restart it if it has exited."""
        loop = asyncio.get_running_loop()
        self._pids += 1
        self.starts[container.task_id] += 1
        container.pid, container.running, container.exit_code = self._pids, True, None
        container.ended.clear()
        container.healthy_at = loop.time() + (behaviour.start_seconds or 0.0)
        container.listens_at = loop.time() + behaviour.listen_seconds
        if behaviour.exits_after is not None:
            loop.call_later(behaviour.exits_after, self._exit, container, container.pid, behaviour.exit_code)
        if behaviour.writes:
            for name, volume in self.volumes.items():
                if have_common_files([name], container.volumes):
                    volume.writers.append(container.image)
        for watcher in self.watchers:
            watcher(self, container)

    def _exit(self, container: Container, pid: int, exit_code: int) -> None:
        if container.pid == pid:
            self.end(container, exit_code)

    def end(self, container: Container, exit_code: int) -> None:
        """Mark the container's process as exited with `exit_code`."""
        if container.running:
            container.running, container.exit_code, container.pid = False, exit_code, 0
            container.ended.set()
            for watcher in self.exit_watchers:
                watcher(self, container)

    def remove(self, task_id: TaskId) -> None:
        self.borrowed.pop(task_id, None)
        if container := self.containers.pop(task_id, None):
            self.end(container, 137)
            container.ended.set()

    def reboot(self, *, is_noticed: bool = False) -> None:
        """Kill every process on the host. The containers themselves remain. `is_noticed` tells the agent the cause."""
        self.boots += 1
        for container in self.containers.values():
            container.is_interrupted |= is_noticed and container.running
            self.end(container, 137)
