"""The executor port. One `Controller` holds one task; the worker calls one operation at a time and may cancel it.

Operations are idempotent: after a restart of the agent the same step is called again and finds what is already there.
They raise `TaskFault`; with Retry.LATER the worker repeats the step after a pause, else the task is rejected (before the
start) or has failed. A host without room on its disk may also show as a plain OSError, which the worker takes for such a
passing fault. Texts of faults are the engine's own words.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Protocol

import msgspec

from stackd.agent.executor.exec import Command, Running
from stackd.agent.executor.pushed_images import PushedImages
from stackd.api.agent.messages import Assignment, LogLine
from stackd.api.agent.task_request import TaskRequest
from stackd.api.control.swarm_migration import SwarmRequest, SwarmView
from stackd.base.errors import TaskFault
from stackd.base.ids import BlobDigest, TaskId
from stackd.base.time import Instant
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.values import Attachment, NodeDescription, NodeTrouble, PushedImage
from stackd.images.logins import Logins
from stackd.net.desired_state import NetworkSight, NodeNetworks
from stackd.spec.stack import CONTAINER, ContainerSpec, NetworkSpec, TaskSpec


@dataclass(frozen=True, slots=True)
class TaskContext:
    """All an executor needs to know of a task. `files` holds the contents of its configs and secrets by digest; contents
    of secrets live in memory only. `networks` holds what is known of the cluster's networks, by name."""

    assignment: Assignment
    spec: TaskSpec
    files: Mapping[BlobDigest, bytes] = field(repr=False)
    networks: Mapping[str, NetworkSpec] = field(default_factory=dict)

    @property
    def id(self) -> TaskId:
        return self.assignment.id


def with_container(context: TaskContext, container: ContainerSpec) -> TaskContext:
    """The same task with other settings of its container."""
    return replace(context, spec=msgspec.structs.replace(context.spec, container=container))


def check_executor(context: TaskContext, name: str) -> None:
    """Raise TaskFault if the task asks for an executor other than `name`."""
    wanted = context.spec.executor
    if wanted not in ("", CONTAINER, name):
        raise TaskFault("agent.executor.other", f"the service asks for the {wanted} executor, and this node has {name}")


@dataclass(frozen=True, slots=True)
class Handle:
    """How the running task is known on the host."""

    container_id: str = ""
    pid: int = 0


@dataclass(frozen=True, slots=True)
class Exit:
    """How a task ended. `error` is "" for exit code 0, else a sentence such as `task: non-zero exit (1)`; `oom` when the
    kernel killed it for memory."""

    code: int
    error: str = ""
    oom: bool = False
    at: Instant = Instant(0)


class TaskEnded(TaskFault):
    """The task ended while it was being started: before it was healthy. `exit` says how."""

    def __init__(self, ended: Exit) -> None:
        super().__init__("agent.task.ended", ended.error or "the task ended before it was healthy")
        self.exit = ended


@dataclass(frozen=True, slots=True)
class Found:
    """What `adopt` found of a task: prepared but not started (no handle.pid, no exit), running, or ended."""

    handle: Handle
    running: bool
    exit: Exit | None = None


class Controller(Protocol):
    """One task on one executor."""

    async def adopt(self) -> Found | None:
        """What already exists of this task, e.g. after a restart of the agent; None if nothing."""
        ...

    async def prepare(self) -> Handle:
        """Pull, create, lay out files and network: all that can be done ahead of the start."""
        ...

    async def stand_by(self) -> None:
        """It is prepared, and its turn hasn't come: do more ahead, if that helps. None of its own programs may run, and nothing
        that goes wrong is a fault yet."""
        ...

    async def start(self) -> Handle:
        """Start it and return when it runs (and, with a healthcheck, is healthy)."""
        ...

    async def wait(self) -> Exit:
        """Return when it has ended. An unhealthy container is killed and ends with an error that says so."""
        ...

    async def stop(self) -> Exit | None:
        """Stop signal, grace period, kill; None if it never ran. Also ends a task that was only prepared."""
        ...

    async def remove(self) -> None:
        """Remove every trace from the host, also when parts are already gone."""
        ...

    def logs(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]:
        """Lines so far (the last `tail`, all if negative), and with `follow` those to come until it ends; in blocks of what is
        there at once. A line of more than 16 KiB (`monitor.logfile.LINE_BYTES`) comes as several."""
        ...

    async def run(self, command: Command) -> Running:
        """Run a command beside it, in its world. Raises TaskFault, and CommandFailed if that can't be started."""
        ...

    async def pause(self) -> None:
        """Have nothing run in it until `resume`; a health check that gets no answer meanwhile doesn't count. Raises
        TaskFault."""
        ...

    async def resume(self) -> None:
        """Let it go on; fine if it isn't paused, or has ended. Raises TaskFault."""
        ...

    async def answer(self, request: TaskRequest) -> Running:
        """What is asked of it. Raises TaskFault; what can't be answered for another reason has a status that says so."""
        ...

    async def pid(self) -> int:
        """The host's process id of the task's first process; 0 if it doesn't run."""
        ...


class NetworkBackend(Protocol):
    """An executor's side of the cluster networks."""

    @property
    def mended(self) -> int:
        """Return how many times network state was repaired after another program changed it."""
        ...

    def heed(self, message: NodeNetworks) -> None:
        """Start applying the manager's desired network state, and return at once. Requires the feature `KNOWS_NETWORKS`."""
        ...

    async def settle(self) -> None:
        """Wait until every network update received so far is in the kernel."""
        ...

    async def sights(self) -> tuple[NetworkSight, ...]:
        """Return the observed state of each cluster network that has tasks on this node."""
        ...

    def connect_proxy(self, attachments: Sequence[Attachment]) -> Path | None:
        """Attach the ingress proxy's network namespace to exactly these networks, and return the namespace's path.

        Return None if the host doesn't support cluster networks. Thread-safe. Raises OSError.
        """
        ...

    def set_status_callback(self, report: Callable[[TaskStatus], None]) -> None:
        """Set the callback for status changes of standalone containers that are attached to cluster networks."""
        ...


class VolumeBackend(Protocol):
    """An executor's named volumes."""

    async def remove_volume(self, name: str) -> None:
        """Delete a named volume and its contents, if it exists. Raises TaskFault."""
        ...

    async def volume_folder(self, name: str, *, make: bool = False) -> Path | None:
        """Return the directory of a named volume, or None if the volume doesn't exist. With `make`, create a missing volume.

        The directory's parent belongs to this volume alone. Raises TaskFault.
        """
        ...


class ImageBackend(Protocol):
    """An executor's image sources."""

    @property
    def logins(self) -> Logins:
        """Return the cluster's credentials for the registries that this node pulls from."""
        ...

    @property
    def pushed(self) -> PushedImages:
        """Return the images that were pushed to the cluster."""
        ...

    async def take(self, image: PushedImage, /) -> None:
        """Load a pushed image before any task needs it. Raises StackdError."""
        ...


class MigrationBackend(Protocol):
    """An executor's part in migrating stacks from Docker Swarm (the feature `MOVES_STACKS`)."""

    async def take_step(self, asked: SwarmRequest, /) -> SwarmView:
        """Run one migration step, as defined in `api.control.swarm_migration`. Raises StackdError."""
        ...

    def is_redirected(self, service: str) -> bool:
        """Return True if the service's clients are redirected to stackd while Swarm may still hold its ports."""
        ...


class Executor(Protocol):
    """A runtime for the tasks of this host."""

    @property
    def name(self) -> str:
        """Return `docker` or `process`."""
        ...

    async def start(self) -> None:
        """Connect to the runtime and start watching it. An unavailable Docker Engine is retried in the background."""
        ...

    async def describe(self) -> NodeDescription:
        """Return the host's platform, resources and features."""
        ...

    async def trouble(self) -> NodeTrouble | None:
        """Return the condition that prevents this node from running tasks, or None. Takes at most a few seconds.

        While the Docker Engine is unavailable, operations raise TaskFault with Retry.LATER and `Controller.wait` keeps waiting,
        because the tasks may still be running.
        """
        ...

    async def strangers(self) -> str:
        """Return a warning about orphaned stackd containers on this host, with the command that removes them, or ""."""
        ...

    def controller(self, context: TaskContext) -> Controller: ...

    async def known_tasks(self) -> tuple[TaskId, ...]:
        """Return this data directory's tasks that exist on the host, running or not. The agent removes the unassigned ones."""
        ...

    async def close(self) -> None:
        """Release the executor's resources. Tasks keep running."""
        ...

    @property
    def networks(self) -> NetworkBackend: ...

    @property
    def volumes(self) -> VolumeBackend: ...

    @property
    def images(self) -> ImageBackend: ...

    @property
    def migration(self) -> MigrationBackend | None:
        """Return the Swarm migration backend, or None if this executor has no Docker Engine."""
        ...
