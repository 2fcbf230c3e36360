"""The executor interface. A `Controller` manages one task; the task runner calls one operation at a time and may cancel it.

Operations are idempotent: after an agent restart the same step is called again and finds what already exists. They raise
`TaskFault`. With Retry.LATER the runner retries the step after a delay; otherwise the task is rejected (before its start) or
fails. A full disk may also surface as a plain OSError, which the runner treats as transient. Error messages from the Docker
Engine are passed on unchanged.
"""

from __future__ import annotations

from collections.abc import AsyncIterator, Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Protocol

import msgspec

from stackd.agent.executor.exec import ExecCommand, ExecSession
from stackd.agent.executor.host_folders import FoundFolder
from stackd.agent.executor.image_cache import ImageCollector
from stackd.agent.executor.log_files import LogFiles
from stackd.agent.executor.pushed_images import PushedImages
from stackd.agent.executor.storage import Layer, StorageBackend
from stackd.api.agent.images import LocalImagesReport, LocalImagesRequest
from stackd.api.agent.logs import LogLine
from stackd.api.agent.messages import Assignment
from stackd.api.agent.task_request import TaskRequest
from stackd.api.control.swarm_migration import SwarmRequest, SwarmView
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import BlobDigest, TaskId
from stackd.base.time import Duration, Instant
from stackd.engine.state.status import ListeningSocket, TaskStatus
from stackd.engine.state.values import Attachment, NodeCondition, NodeDescription, PushedImage
from stackd.engine.state.values.data_identity import (
    DataIdentity,
    FoundCopy,
)
from stackd.engine.state.values.write_checks import DataBaseline, WatchedData, WriteVerdict
from stackd.images.logins import RegistryLogins
from stackd.images.model import ImageSettings
from stackd.net.desired_state import NetworkObservation, NodeNetworks
from stackd.spec.stack import AUTO, CONTAINER, ContainerSpec, FileRef, NetworkSpec, TaskSpec


@dataclass(frozen=True, slots=True)
class TaskContext:
    """Everything that an executor needs to run a task.

    `files` maps digests to the contents of configs and secrets; secrets are kept in memory only. `networks` maps names to the
    specs of the cluster's networks.
    """

    assignment: Assignment
    spec: TaskSpec
    files: Mapping[BlobDigest, bytes] = field(repr=False)
    networks: Mapping[str, NetworkSpec] = field(default_factory=dict)
    variables: tuple[FileRef, ...] = ()
    """The secrets of encrypted variables, once their values are in `spec`."""
    lasting_hostname: Callable[[], str] = field(default=str, compare=False)
    """Returns the latest `Assignment.hostname`. A task gets one when its predecessor turns out to have left data."""

    @property
    def id(self) -> TaskId:
        return self.assignment.id


def with_container(context: TaskContext, container: ContainerSpec) -> TaskContext:
    """Return a copy of `context` with a different container spec."""
    return replace(context, spec=msgspec.structs.replace(context.spec, container=container))


def check_executor(context: TaskContext, name: str) -> None:
    """Raise TaskFault if the task requires an executor other than `name`."""
    required = context.spec.executor
    if required not in ("", AUTO, CONTAINER, name):
        raise TaskFault("agent.executor.other", f"the service requires the {required} executor, but this node uses {name}")


@dataclass(frozen=True, slots=True)
class TaskHandle:
    """The container ID and process ID that identify a task on the host, and the lowest TCP port that its image exposes."""

    container_id: str = ""
    pid: int = 0
    image_port: int = 0
    is_early: bool = False
    mismatched_volumes: tuple[str, ...] = ()
    unenforced_limits: tuple[str, ...] = ()
    hostname: str = ""


@dataclass(frozen=True, slots=True)
class Startup:
    """A task whose program runs but isn't healthy yet. `failed_check` is "" until a health check has failed."""

    pid: int
    failed_check: str = ""


@dataclass(frozen=True, slots=True)
class ExitStatus:
    """The result of a finished task. `error` is "" on success, else a message such as `task: non-zero exit (1)`. `oom` is True
    if the kernel's OOM killer ended the task, and `is_interrupted` if the host or Docker Engine did.
    """

    code: int
    error: str = ""
    oom: bool = False
    at: Instant = Instant(0)
    is_interrupted: bool = False
    killed_after_ns: Duration = Duration(0)
    """The grace period at whose end `stop` had to kill the task, or 0."""


@dataclass(frozen=True, slots=True)
class StopTerms:
    """The time that a stopping task gets beyond its own grace period. Each is asked again while the stop lasts.

    - `may_finish`: the signal waits for the task's requests in progress.
    - `extension`: a longer grace period in nanoseconds, or 0.
    - `prolongs_outage`: the task loses the extension once its own period is over.
    """

    may_finish: Callable[[], bool] = bool
    extension: Callable[[], int] = int
    prolongs_outage: Callable[[], bool] = bool


NO_EXTRA_TIME = StopTerms()


class TaskExitedError(TaskFault):
    """The task exited during startup, before it became healthy. `exit` holds the result."""

    def __init__(self, ended: ExitStatus) -> None:
        super().__init__("agent.task.ended", ended.error or "the task exited before it became healthy")
        self.exit = ended


class NeverRanError(TaskFault):
    """The task's start has failed for good, before its program was executed."""


@contextmanager
def before_program() -> Iterator[None]:
    """Turn the permanent faults of a block that runs none of the task's program into NeverRanError."""
    try:
        yield
    except TaskFault as fault:
        if fault.retry is not Retry.NEVER or isinstance(fault, TaskExitedError):
            raise
        raise NeverRanError(fault.code, fault.message, hint=fault.hint) from fault


@dataclass(frozen=True, slots=True)
class LocalTasks:
    """The published ports, as protocol and number, and the first processes of a node's other unfinished tasks."""

    ports: frozenset[tuple[str, int]] = frozenset()
    pids: frozenset[int] = frozenset()


@dataclass(frozen=True, slots=True)
class AdoptedTask:
    """The state in which a task was found on the host, for example after a daemon restart: created but not started (no pid and
    no exit), running, or exited.
    """

    handle: TaskHandle
    running: bool
    exit: ExitStatus | None = None


OnChecking = Callable[[Duration], None]
"""Called when a task's program has started and has a health check to pass, with the interval of its first regular checks."""


class UntilListening(Protocol):
    """Awaited before a task gets traffic, and after its health check if it has one. It is cancelled if the program exits."""

    async def __call__(self, handle: TaskHandle, *, is_healthy: bool) -> bool: ...


class Controller(Protocol):
    """The interface through which the agent prepares, starts, stops and removes one task's container or process."""

    async def adopt(self, *, has_ended: bool = False) -> AdoptedTask | None:
        """Return the task's existing state on the host, for example after an agent restart, or None if there is none.

        A task that `has_ended` gets no ports or networks, even if something else has started its container again.
        """
        ...

    async def check_ports(self, others: LocalTasks) -> None:
        """Raise TaskFault if the task is sure not to get a published port. Those of `others` count as free, because the
        scheduler orders the tasks that need them.
        """
        ...

    async def take_over(self, layer: Layer) -> str:
        """Make the task use a container that was set aside. Return "", or else why it can't, such as `it no longer exists`.

        The container was created for the same definition, and its last task has been removed. That may have had this task's ID.
        This task has nothing else on the host. The call may be repeated until the task starts, and outlasts the daemon.

        - `prepare` then creates no container. It sets up the task's own addresses, ports, configs and secrets for this one.
        - Until `start`, `adopt` and `stop` treat it as one that has never run. The log has only the lines of this task.
        - The layer stays where it is. `remove` lets go of it, and deletes all else.
        """
        ...

    async def prepare(self) -> TaskHandle:
        """Prepare the task to start: pull the image, create the container, and set up its files and networks.

        Also reject it for a missing device, program or user, if its assignment asks for these checks.
        """
        ...

    async def prestart(self, *, starts_soon: bool = False) -> None:
        """Do the part of a container's start that runs none of its programs, while the task waits for the task that it replaces
        to stop.

        This is an optional speed-up, so errors must not fail the task. `starts_soon` also allows work that lasts only for a
        moment. The call then undoes it, unless it is cancelled first.
        """
        ...

    async def release_mounts(self) -> None:
        """Make a task whose program hasn't started let go of its volumes. It needs `prepare` again. Raises TaskFault."""
        ...

    async def start(
        self,
        on_oom_kills: Callable[[int], None] | None = None,
        *,
        early: bool = False,
        early_ports: tuple[int, ...] = (),
        on_checking: OnChecking | None = None,
        until_listening: UntilListening | None = None,
    ) -> TaskHandle:
        """Start the task, and return when it is running and has passed its health check, if it has one. `on_oom_kills` is as
        for `wait`.

        With `early`, a runtime whose first check comes late is helped with earlier ones. If the result `is_early`, another call
        waits for a regular check. The early ones begin once the task is reachable on all `early_ports`.
        """
        ...

    async def startup(self) -> Startup | None:
        """Describe the task while `start` waits for its health check or while it is unhealthy, and otherwise return None.
        Raises TaskFault.
        """
        ...

    async def set_forwarding(self, is_open: bool) -> None:
        """Begin or end the forwarding of new connections on the node's published ports to a running task. Raises TaskFault."""
        ...

    def lift_process_limit(self) -> None:
        """Exempt a prepared or running task from the default process limit. The limit of all tasks together remains."""
        ...

    def bound_port(self, pid: int, port: int) -> int | None:
        """Return the number that a task's `port` has in the network namespace of its first process, or None if unknown."""
        ...

    def listeners(self, pid: int) -> tuple[ListeningSocket, ...] | None:
        """Return the TCP sockets on which the running task with this first process listens, or None if they are unknown."""
        ...

    def handles_stop_signal(self, pid: int) -> bool:
        """Return True if the running task's first process now catches its stop signal, or waits for it."""
        ...

    async def wait(self, on_oom_kills: Callable[[int], None] | None = None) -> ExitStatus:
        """Wait until the task exits. An unhealthy container is killed, and its exit error says so. A task that the host or
        Docker stopped has an error too, whatever its exit code.

        `on_oom_kills` is called with the number of further processes that the kernel has killed for lack of memory.
        """
        ...

    async def stop(self, terms: StopTerms = NO_EXTRA_TIME) -> ExitStatus | None:
        """Send the stop signal, wait for the grace period, then kill the task. Return None if its container was created but
        never ran.
        """
        ...

    async def keep_stopped(self, is_replaced: Callable[[], bool]) -> None:
        """Stop an ended task whenever it runs again and `is_replaced`. Return once nothing can start it any more."""
        ...

    async def remove(self) -> None:
        """Remove all of the task's resources from the host, ignoring those that are already gone."""
        ...

    def logs(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]:
        """Yield the last `tail` log lines (all if negative) in batches. With `follow`, continue until the task exits.

        Lines longer than 1 MiB (`monitor.log_file.LINE_BYTES`) are split.
        """
        ...

    async def volume_targets(self) -> tuple[str, ...]:
        """Return the paths at which the prepared task has kept anonymous volumes, also those of its image. Raises TaskFault."""
        ...

    async def unkept_volumes(self) -> dict[str, Path]:
        """Return the folder on this host of each other anonymous volume, by its path in the task. Raises TaskFault."""
        ...

    async def lacks_kept_volume(self) -> bool:
        """Return True if the task would get a kept volume in place of one of those, if it were prepared now."""
        ...

    async def keep_volume(self, target: str, name: str) -> None:
        """Make the unkept volume at `target` a named one, without disturbing the task. Raises TaskFault or OSError."""
        ...

    async def log_files(self) -> LogFiles | None:
        """Return the files of the task's log, or None if only `logs` can read it. Raises TaskFault."""
        ...

    async def run(self, command: ExecCommand) -> ExecSession:
        """Run a command in the task's namespaces, like `docker exec`. Raises TaskFault, or CommandFailed if the command can't
        be started.
        """
        ...

    async def attach(self, rows: int, columns: int) -> ExecSession:
        """Connect to the standard streams of a task that is created but not started, and whose spec has `attached` set, and set
        the size of its terminal. The session's output ends with the task. Raises TaskFault.
        """
        ...

    async def pause(self) -> None:
        """Freeze the task's processes until `resume`. Health checks that time out meanwhile don't count. Raises TaskFault."""
        ...

    async def resume(self) -> None:
        """Unfreeze the task. Does nothing if it isn't paused or has exited. Raises TaskFault."""
        ...

    async def handle_request(self, request: TaskRequest) -> ExecSession:
        """Serve a Docker-style container request such as attach, archive or stats.

        Raises TaskFault; other failures are reported as an HTTP status in the response.
        """
        ...

    async def pid(self) -> int:
        """Return the host PID of the task's first process, or 0 if the task isn't running."""
        ...


class NetworkBackend(Protocol):
    """The interface through which the agent configures cluster networks for an executor's containers or processes."""

    @property
    def repair_count(self) -> int:
        """Return how many times stackd repaired this node's interfaces or firewall rules after another program changed them."""
        ...

    def apply(self, message: NodeNetworks) -> None:
        """Start configuring this node's overlay networks as the manager's message describes them, and return at once. Requires
        `CLUSTER_NETWORKS_FEATURE`.
        """
        ...

    async def wait_applied(self) -> None:
        """Wait until every overlay network update received from the manager so far is configured in the kernel."""
        ...

    async def observe(self) -> tuple[NetworkObservation, ...]:
        """Return the observed state of each cluster network that has tasks on this node."""
        ...

    def connect_proxy(self, attachments: Sequence[Attachment]) -> Path | None:
        """Attach the network namespace of the node's HTTP reverse proxy (ingress) to exactly these overlay networks, and return
        the namespace's path.

        Return None if the host doesn't support cluster networks. Thread-safe. Raises OSError.
        """
        ...

    def tasks_on_networks(self) -> set[TaskId] | None:
        """Return the tasks of this node's networks that haven't ended, on any node, or None if unknown. Thread-safe."""
        ...

    def set_status_callback(self, report: Callable[[TaskStatus], None]) -> None:
        """Set the callback for status changes of standalone containers that are attached to cluster networks."""
        ...


class VolumeBackend(Protocol):
    """The interface for locating and deleting this node's named volumes, whether Docker or stackd itself stores them."""

    @property
    def directory(self) -> str:
        """Return the directory that has each volume's files under NAME/_data, or "" if it is out of reach."""
        ...

    async def has_files(self, name: str, path: str) -> bool:
        """Return True if a volume has files at a relative path. Raises TaskFault or OSError if it can't tell."""
        ...

    async def remove_volume(self, name: str) -> None:
        """Delete a named volume and its contents, if it exists. Raises TaskFault."""
        ...

    async def volume_folder(self, name: str, *, make: bool = False) -> Path | None:
        """Return the directory of a named volume, or None if the volume doesn't exist. With `make`, create a missing volume.

        The directory's parent belongs to this volume alone. Raises TaskFault.
        """
        ...

    async def mounted_folder(self, name: str) -> Path | None:
        """Return the directory at which a volume with a driver or options is mounted now, or None. Raises TaskFault."""
        ...

    async def find_volumes(
        self, names: Collection[str], *, with_marked: bool = False, without: Collection[str] = ()
    ) -> list[FoundCopy]:
        """Describe the volumes `names`, also the absent ones, sorted by name. `with_marked` adds all others that have a mark.

        It doesn't touch those in `without`. Raises TaskFault or OSError if it can't tell.
        """
        ...

    async def list_volumes(self) -> list[str] | None:
        """Return the names of the volumes of all drivers, or None if a driver has failed. Raises TaskFault or OSError."""
        ...

    async def find_folder(self, path: str) -> FoundFolder:
        """Say what the host has at a bind mount's source."""
        ...

    async def take_baseline(self, watched: WatchedData) -> DataBaseline | None:
        """Note the moment from which `find_writes` counts, or return None without a database. Raises TaskFault or OSError."""
        ...

    async def find_writes(self, baseline: DataBaseline) -> WriteVerdict:
        """Say whether anything was written to the data since its baseline. Raises TaskFault or OSError."""
        ...

    async def mark_volume(self, name: str, mark: DataIdentity) -> None:
        """Durably store the identity of an existing volume's data, where tasks can't see it. Raises TaskFault or OSError."""
        ...


class ImageBackend(Protocol):
    """The interface to an executor's registry credentials, and to the images that users pushed directly to the cluster."""

    @property
    def logins(self) -> RegistryLogins:
        """Return the cluster's credentials for the registries that this node pulls from."""
        ...

    @property
    def pushed(self) -> PushedImages:
        """Return this node's access to the images that users uploaded directly to the cluster, without a registry."""
        ...

    @property
    def collector(self) -> ImageCollector | None:
        """Return the garbage collector of this node's images, or None if the node runs tasks without storing images."""
        ...

    async def prefetch(self, spec: ContainerSpec, /) -> None:
        """Pull an image that the node lacks. A task that needs it meanwhile joins the pull. Raises StackdError or OSError."""
        ...

    async def find_settings(self, spec: ContainerSpec, node_id: str, /) -> ImageSettings | None:
        """Return the settings of a container's image, or None if the node lacks it. Raises StackdError or OSError."""
        ...

    async def find_files(self, spec: ContainerSpec, node_id: str, path: str, /) -> dict[str, str] | None:
        """Return a digest of each file and link that a container's image has below `path`, by its path in the container.

        Return None if the node lacks the image. Raises StackdError or OSError.
        """
        ...

    async def read_file(self, spec: ContainerSpec, node_id: str, path: str, /) -> bytes | None:
        """Return a small regular file of a container's image, or None if there is none. Raises StackdError or OSError."""
        ...

    async def find_local(self, request: LocalImagesRequest, /) -> LocalImagesReport:
        """Return the images that the node has under some tags, and those of some tasks. Raises StackdError or OSError."""
        ...

    async def load_pushed(self, image: PushedImage, /) -> None:
        """Import an image that a user uploaded directly to the cluster into the local image store, before any task needs it.
        Raises StackdError.
        """
        ...


class MigrationBackend(Protocol):
    """The interface through which the agent takes over stacks from a Docker Swarm on the same host (the node feature
    `SWARM_MIGRATION_FEATURE`).
    """

    async def run_step(self, request: SwarmRequest, /) -> SwarmView:
        """Perform one action of a migration from Docker Swarm, such as scaling down a Swarm service, and return the resulting
        state. The actions are defined in `api.control.swarm_migration`. Raises StackdError.
        """
        ...

    def is_redirected(self, service: str) -> bool:
        """Return True if a service is being migrated from Docker Swarm, and connections to its published ports are redirected
        to stackd because Swarm may still have those ports bound.
        """
        ...


class Executor(Protocol):
    """The interface of a runtime that runs this host's tasks, either as Docker containers or as plain processes."""

    @property
    def name(self) -> str:
        """Return the executor's name: `docker` or `process`."""
        ...

    @property
    def storage(self) -> StorageBackend | None:
        """Return the access to the tasks' disk space, or None if they take none."""
        ...

    @property
    def data_directories(self) -> tuple[str, ...]:
        """Return the directories that hold the node's state, images, logs and volumes, so that their disk usage can be
        monitored.
        """
        ...

    async def start(self) -> None:
        """Connect to the runtime and start watching it. An unavailable Docker Engine is retried in the background."""
        ...

    async def describe(self) -> NodeDescription:
        """Return the host's platform, resources and features."""
        ...

    async def check_health(self) -> NodeCondition | None:
        """Return the condition that prevents this node from running tasks, or None. Takes at most a few seconds.

        While the Docker Engine is unavailable, operations raise TaskFault with Retry.LATER and `Controller.wait` keeps waiting,
        because the tasks may still be running.
        """
        ...

    async def orphan_warning(self) -> str:
        """Return a warning about containers on this host that stackd created but no daemon manages any more, with the command
        that removes them, or "".
        """
        ...

    def controller(self, context: TaskContext) -> Controller: ...

    async def known_tasks(self) -> tuple[TaskId, ...]:
        """Return the IDs of this daemon's tasks that exist on the host, running or not, so that the agent can remove those that
        are no longer assigned to the node.
        """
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
