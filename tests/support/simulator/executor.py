"""The container runtime of simulated hosts. It has the same interface and task states as the real ones for Docker and for host
processes.

Every operation takes a random time, is idempotent, and can be cancelled at any point. It guarantees nothing more: like Docker,
it restarts an exited container, and a task's controller knows only what it did itself or found on the host after an agent
restart. This exposes agent code that acts without checking the host first.
"""

from __future__ import annotations

import asyncio
import dataclasses
from collections.abc import AsyncIterator, Callable, Collection, Sequence
from pathlib import Path

from stackd.agent.executor.base import (
    NO_EXTRA_TIME,
    AdoptedTask,
    Controller,
    ExitStatus,
    LocalTasks,
    OnChecking,
    StopTerms,
    TaskContext,
    TaskExitedError,
    TaskHandle,
    UntilListening,
    before_program,
)
from stackd.agent.executor.exec import ExecCommand, ExecSession
from stackd.agent.executor.grace import GracePeriod
from stackd.agent.executor.health import resolve_health_check
from stackd.agent.executor.host_folders import FolderKind, FoundFolder
from stackd.agent.executor.lifecycle import is_anonymous, kept_volume
from stackd.agent.executor.process.plan.image_defaults import with_image_defaults
from stackd.agent.executor.pushed_images import PushedImages
from stackd.agent.executor.storage import Layer
from stackd.agent.tasks.task_data import volume_names
from stackd.api.agent.images import LocalImagesReport, LocalImagesRequest
from stackd.api.agent.logs import LogLine
from stackd.api.agent.task_request import TaskRequest
from stackd.base.errors import Retry, TaskFault, Unavailable
from stackd.base.ids import TaskId
from stackd.base.time import Clock, Instant
from stackd.engine.state.status import ListeningSocket, TaskStatus
from stackd.engine.state.values import Attachment, NodeCondition, NodeDescription, PushedImage
from stackd.engine.state.values.data_identity import (
    DataIdentity,
    DiskState,
    FoundCopy,
)
from stackd.engine.state.values.filesystems import Filesystem
from stackd.engine.state.values.layers import is_in_any
from stackd.engine.state.values.write_checks import DataBaseline, WatchedData, WriteVerdict
from stackd.engine.state.volumes.persistent_volumes import kept_volume_name, writable_folders
from stackd.images.logins import RegistryLogins
from stackd.images.model import ImageSettings
from stackd.net.desired_state import NetworkObservation, NodeNetworks
from stackd.spec.stack import ContainerSpec
from stackd.util.retry import first_of
from tests.support.simulator.host import Container, FakeHost, FakeVolume, FencedSlot
from tests.support.simulator.storage import FakeStorage

FILE_SERVER = "/nfs/"
"""The path at which all simulated hosts mount the same files."""

_GONE = ExitStatus(code=137, error="the container no longer exists")


class FakeController:
    """Controls the lifecycle of one task's simulated container on a FakeHost."""

    def __init__(self, host: FakeHost, context: TaskContext, clock: Clock) -> None:
        self._host = host
        self._context = context
        self._clock = clock
        self._behaviour = host.behaviour_of(context.spec.container.image)
        self._is_started = False
        """True if this controller started the container, or found after an agent restart that it had already been started."""

    async def adopt(self, *, has_ended: bool = False) -> AdoptedTask | None:
        self._check_engine()
        container = self._host.containers.get(self._context.id)
        if container is None:
            return None
        self._is_started = container.running or container.exit_code is not None
        return AdoptedTask(handle=_handle(container), running=container.running, exit=_exit(container))

    async def check_ports(self, others: LocalTasks) -> None:
        self._check_ports()

    def _check_ports(self) -> None:
        for port in self._context.spec.ports:
            if port.published in self._host.busy_ports:
                raise TaskFault("fake.port.in_use", f"port {port.published}/{port.protocol} is already in use on this host")

    async def take_over(self, layer: Layer) -> str:
        await self._delay(None, 0.01, 0.1)
        if layer.place not in self._host.kept:
            return "it no longer exists"
        users = {task_id for task_id, name in self._host.borrowed.items() if name == layer.place}
        users |= {container.task_id for container in self._host.containers.values() if container.kept_as == layer.place}
        assert users <= {self._context.id}, f"two tasks have the container {layer.place}"
        self._host.borrowed[self._context.id] = layer.place
        return ""

    async def prepare(self) -> TaskHandle:
        seconds = self._behaviour.pull_seconds
        if seconds and (pulled_at := self._host.prefetched.get(self._context.spec.container.image)):
            seconds = max(0.0, pulled_at - asyncio.get_running_loop().time())
        await self._delay(seconds, 0.02, 0.5)
        if self._behaviour.missing or not self._host.registry_up:
            image = self._context.spec.container.image
            raise TaskFault("fake.image.missing", f"No such image: {image}")
        if self._host.registry_is_overloaded:
            raise TaskFault("image.registry.unreachable", "503 Service Unavailable", retry=Retry.LATER)
        self._check_files()
        assignment = self._context.assignment
        kept = [self._kept_name(target) for target in await self.volume_targets()]
        folders = [path for path in writable_folders(self._context.spec) if not path.startswith(FILE_SERVER)]
        names = (*volume_names(assignment, self._context.spec), *folders, *kept)
        for name in names:
            self._host.volumes.setdefault(name, FakeVolume())
        volumes = names if assignment.slot else ()
        slot = assignment.name.removesuffix(f".{assignment.id}")
        container = self._host.create(assignment.id, self._fenced(), slot, volumes)
        container.hostname = container.hostname or self._context.lasting_hostname()
        return _handle(container)

    async def prestart(self, *, starts_soon: bool = False) -> None:
        """Do nothing. A real runtime does part of a container's start in advance here, but simulated hosts don't."""

    async def release_mounts(self) -> None:
        """Do nothing, because a simulated container mounts its volumes only when it starts."""

    async def set_forwarding(self, is_open: bool) -> None:
        """Do nothing, because simulated hosts have no ports."""

    def lift_process_limit(self) -> None:
        """Do nothing, because simulated hosts have no processes."""

    async def startup(self) -> None:
        """Return None, because simulated health checks have no output."""

    def bound_port(self, pid: int, port: int) -> int | None:
        return None

    def listeners(self, pid: int) -> tuple[ListeningSocket, ...] | None:
        container = self._host.containers.get(self._context.id)
        if container is None or not container.running or self._behaviour.sockets is None:
            return None
        return self._behaviour.sockets if asyncio.get_running_loop().time() >= container.listens_at else ()

    def handles_stop_signal(self, pid: int) -> bool:
        return False

    async def start(
        self,
        on_oom_kills: Callable[[int], None] | None = None,
        *,
        early: bool = False,
        early_ports: tuple[int, ...] = (),
        on_checking: OnChecking | None = None,
        until_listening: UntilListening | None = None,
    ) -> TaskHandle:
        container = self._container()
        if not (container.running or self._is_started):
            await self._delay(None, 0.01, 0.2)
            for gate in self._host.start_gates:
                await gate(container)
            with before_program():
                self._check_ports()
                if self._behaviour.fails_at_start:
                    raise TaskFault("fake.start.failed", "exec: no such file or directory")
            container.image = self._context.spec.container.image
            container.has_mounts = bool(self._context.spec.container.mounts)
            container.published = tuple(port.target for port in self._context.spec.ports)
            container.secrets = tuple(self._context.files[ref.digest] for ref in self._context.spec.container.secrets)
            self._host.start(container, self._behaviour)
            container.lines.append((self._clock.now(), b"started"))
        self._is_started = True
        check = resolve_health_check(self._context.spec.container.healthcheck)
        if on_checking is not None and check is not None:
            on_checking(check.first_interval_ns)
        lag = self._behaviour.regular_check_seconds
        await self._wait_healthy(container, container.healthy_at + (0.0 if early else lag))
        if until_listening is not None:
            await first_of(until_listening(_handle(container), is_healthy=check is not None), container.ended.wait())
            if not container.running:
                raise TaskExitedError(_exit(container) or _GONE)
        return dataclasses.replace(_handle(container), is_early=early and lag > 0)

    async def _wait_healthy(self, container: Container, noticed_at: float) -> None:
        """Wait until the container is healthy. Raises TaskExitedError if it exits first."""
        loop = asyncio.get_running_loop()
        if loop.time() >= noticed_at:
            return
        try:
            async with asyncio.timeout_at(noticed_at):
                await container.ended.wait()
        except TimeoutError:
            return
        self._check_engine()
        raise TaskExitedError(_exit(container) or _GONE)

    async def wait(self, on_oom_kills: Callable[[int], None] | None = None) -> ExitStatus:
        container = self._host.containers.get(self._context.id)
        if container is None:
            return _GONE
        await container.ended.wait()
        while not self._host.engine_up:
            await asyncio.sleep(1.0)
        return _exit(container) or _GONE

    async def stop(self, terms: StopTerms = NO_EXTRA_TIME) -> ExitStatus | None:
        container = self._host.containers.get(self._context.id)
        if container is None or not (container.running or container.ended.is_set()):
            return None
        if (needed := self._behaviour.work_seconds) and container.running:
            grace = GracePeriod(self._context.spec.container.stop_grace_ns, terms)
            await grace.wait(asyncio.sleep(min(needed, grace.seconds + 0.01)))
            self._host.end(container, 137 if grace.is_over else 0)
            return grace.explain(_exit(container) or _GONE)
        await self._delay(self._behaviour.stop_seconds, 0.01, 0.3)
        self._host.end(container, 143)
        return _exit(container)

    async def keep_stopped(self, is_replaced: Callable[[], bool]) -> None:
        """Return at once, because nothing else starts a simulated container."""

    async def remove(self) -> None:
        await self._delay(None, 0.01, 0.1)
        self._host.remove(self._context.id)

    async def logs(self, *, follow: bool, tail: int, since: Instant) -> AsyncIterator[Sequence[LogLine]]:
        container = self._host.containers.get(self._context.id)
        if container is None:
            return
        lines = [line for line in container.lines if line[0] > since]
        wanted = lines if tail < 0 else lines[max(0, len(lines) - tail) :]
        yield [LogLine(at=at, stream="stdout", line=line) for at, line in wanted]
        if follow and container.exit_code is None:
            await container.ended.wait()

    async def volume_targets(self) -> tuple[str, ...]:
        container = self._context.spec.container
        if (image := self._host.image_settings.get(container.image)) is not None:
            container = with_image_defaults(container, image)
        targets = (mount.target for mount in container.mounts if is_anonymous(mount))
        return tuple(target for target in targets if self._kept_name(target))

    def _kept_name(self, target: str) -> str:
        task = self._context.assignment
        name = kept_volume_name(task.service_id, task.service, task.slot, target)
        is_new = task.is_canary or is_in_any(target, task.disposable_paths)
        return name if name in self._host.volumes and not is_new else kept_volume(self._context, target, None)

    async def unkept_volumes(self) -> dict[str, Path]:
        """Return none, like a node that can't read its volumes."""
        return {}

    async def lacks_kept_volume(self) -> bool:
        return False

    async def keep_volume(self, target: str, name: str) -> None:
        raise TaskFault("fake.command", "simulated volumes have no files")

    async def log_files(self) -> None:
        return None

    async def run(self, command: ExecCommand) -> ExecSession:
        raise TaskFault("fake.command", "simulated tasks do not support exec")

    async def attach(self, rows: int, columns: int) -> ExecSession:
        raise TaskFault("fake.command", "simulated tasks have no standard streams")

    async def pause(self) -> None:
        self._container().paused = True

    async def resume(self) -> None:
        self._check_engine()
        if container := self._host.containers.get(self._context.id):
            container.paused = False

    async def handle_request(self, request: TaskRequest) -> ExecSession:
        raise TaskFault("fake.command", "simulated tasks do not support container requests")

    async def pid(self) -> int:
        container = self._host.containers.get(self._context.id)
        return container.pid if container else 0

    def _container(self) -> Container:
        self._check_engine()
        container = self._host.containers.get(self._context.id)
        if container is None:
            raise TaskFault("fake.container.missing", f"No such container: {self._context.assignment.name}")
        return container

    def _fenced(self) -> FencedSlot | None:
        """Return the replica slot of a task that must never run twice at once (fenced), else None.

        Global tasks have no slot number, and can only run on their own node.
        """
        assignment = self._context.assignment
        is_fenced = self._context.spec.fence and assignment.slot
        return FencedSlot(assignment.service_id, assignment.slot) if is_fenced else None

    def _check_files(self) -> None:
        container = self._context.spec.container
        for ref in (*container.configs, *container.secrets):
            if ref.digest not in self._context.files:
                raise TaskFault("fake.file.missing", f"no content for {ref.source}")

    def _check_engine(self) -> None:
        if not self._host.engine_up:
            raise TaskFault("fake.engine.away", "the Docker Engine is unavailable", retry=Retry.LATER)

    async def _delay(self, wanted: float | None, low: float, high: float) -> None:
        self._check_engine()
        await asyncio.sleep(self._host.delay(wanted, low, high))
        self._check_engine()


class FakeExecutor:
    """The container runtime through which an agent runs tasks on a simulated host. The host and its containers survive when the
    agent restarts with a new one.
    """

    name = "fake"

    def __init__(self, host: FakeHost, clock: Clock) -> None:
        self._host = host
        self._clock = clock
        self.networks = FakeNetworks()
        self.volumes = FakeVolumes(host)
        self.images = FakeImages(host)
        self.data_directories: tuple[str, ...] = ()
        self.migration = None
        self.storage = FakeStorage(host) if host.keeps_containers else None

    async def start(self) -> None:
        self._host.set_agent_running(True)

    async def describe(self) -> NodeDescription:
        if not self._host.engine_up:
            raise Unavailable("fake.engine.away", "the Docker Engine is unavailable")
        return self._host.description

    async def check_health(self) -> NodeCondition | None:
        return None if self._host.engine_up else NodeCondition(reason="no answer from its engine", unattended=True)

    async def orphan_warning(self) -> str:
        return ""

    def controller(self, context: TaskContext) -> Controller:
        return FakeController(self._host, context, self._clock)

    async def known_tasks(self) -> tuple[TaskId, ...]:
        if not self._host.engine_up:
            raise Unavailable("fake.engine.away", "the Docker Engine is unavailable")
        return tuple({**self._host.containers, **self._host.borrowed})

    async def close(self) -> None:
        self._host.set_agent_running(False)


class FakeNetworks:
    """A `NetworkBackend` that does nothing, because simulated hosts have no networks."""

    repair_count = 0

    def apply(self, message: NodeNetworks) -> None:
        pass

    async def wait_applied(self) -> None:
        pass

    async def observe(self) -> tuple[NetworkObservation, ...]:
        return ()

    def connect_proxy(self, attachments: Sequence[Attachment]) -> Path | None:
        return None

    def tasks_on_networks(self) -> set[TaskId] | None:
        return None

    def set_status_callback(self, report: Callable[[TaskStatus], None]) -> None:
        pass


class FakeVolumes:
    """A `VolumeBackend` without files. It fails while the simulated Docker Engine is down."""

    directory = "/volumes"

    def __init__(self, host: FakeHost) -> None:
        self._host = host

    @property
    def volumes(self) -> dict[str, FakeVolume]:
        if not self._host.engine_up:
            raise Unavailable("fake.engine.away", "the Docker Engine is unavailable")
        return self._host.volumes

    async def has_files(self, name: str, path: str) -> bool:
        volume = self.volumes.get(name, FakeVolume())
        return bool(volume.rows) and Path(volume.file).is_relative_to(path)

    async def remove_volume(self, name: str) -> None:
        self.volumes.pop(name, None)

    async def find_volumes(
        self, names: Collection[str], *, with_marked: bool = False, without: Collection[str] = ()
    ) -> list[FoundCopy]:
        marked = [name for name, one in self.volumes.items() if with_marked and one.mark is not None]
        return [self._inspect(name) for name in sorted({*names, *marked}) if name not in without]

    async def list_volumes(self) -> list[str]:
        return [name for name in self.volumes if not name.startswith("/")]

    def _inspect(self, name: str) -> FoundCopy:
        if (volume := self.volumes.get(name)) is None:
            return FoundCopy(name=name, state=DiskState.ABSENT)
        return FoundCopy(name=name, state=DiskState.FILLED if volume.rows else DiskState.EMPTY, mark=volume.mark)

    async def find_folder(self, path: str) -> FoundFolder:
        if path.startswith(FILE_SERVER):
            return FoundFolder(FolderKind.OTHER)
        if (folder := self._host.volumes.get(path)) is None:
            return FoundFolder(FolderKind.ABSENT)
        mount_point = path if folder.is_mounted else "/"
        return FoundFolder(FolderKind.LOCAL, Filesystem(mount_point=mount_point, has_files=bool(folder.rows)))

    async def take_baseline(self, watched: WatchedData) -> DataBaseline | None:
        if not watched.has_database:
            return None
        return DataBaseline(names=watched.names, fingerprints=self._contents(watched.names), boot=str(self._host.boots))

    async def find_writes(self, baseline: DataBaseline) -> WriteVerdict:
        """Miss the writes during the check, as a real one misses those to the files that it has passed."""
        contents = self._contents(baseline.names)
        await asyncio.sleep(self._host.write_check_seconds)
        if baseline.boot != str(self._host.boots):
            return WriteVerdict.CLOCK
        return WriteVerdict.UNTOUCHED if contents == baseline.fingerprints else WriteVerdict.CHANGED

    def _contents(self, names: Sequence[str]) -> tuple[str, ...]:
        if missing := set(names) - self.volumes.keys():
            raise FileNotFoundError(missing)
        return tuple(f"{len(self.volumes[name].writers)} {self.volumes[name].rows[-1:]}" for name in names)

    async def mark_volume(self, name: str, mark: DataIdentity) -> None:
        self.volumes[name].mark = mark

    async def mounted_folder(self, name: str) -> Path | None:
        return None  # no volume has a driver

    async def volume_folder(self, name: str, *, make: bool = False) -> Path | None:
        return None


class FakeImages:
    """An `ImageBackend` that remembers only the images that it has pulled ahead."""

    def __init__(self, host: FakeHost) -> None:
        self._host = host
        self.logins = RegistryLogins()
        self.pushed = PushedImages()
        self.collector = None

    async def prefetch(self, spec: ContainerSpec) -> None:
        now, seconds = asyncio.get_running_loop().time(), self._host.behaviour_of(spec.image).pull_seconds or 0.0
        await asyncio.sleep(self._host.prefetched.setdefault(spec.image, now + seconds) - now)

    async def find_settings(self, spec: ContainerSpec, node_id: str) -> ImageSettings | None:
        if not self._host.engine_up:
            raise Unavailable("fake.engine.away", "the Docker Engine is unavailable")
        return self._host.image_settings.get(spec.image, ImageSettings())

    async def find_files(self, spec: ContainerSpec, node_id: str, path: str) -> dict[str, str] | None:
        files = self._host.image_files.get(spec.image, {})
        return {name: content for name, content in files.items() if name.startswith(f"{path}/")}

    async def read_file(self, spec: ContainerSpec, node_id: str, path: str) -> bytes | None:
        content = self._host.image_files.get(spec.image, {}).get(path)
        return None if content is None else content.encode()

    async def find_local(self, request: LocalImagesRequest) -> LocalImagesReport:
        return LocalImagesReport()

    async def load_pushed(self, image: PushedImage) -> None:
        pass


def _handle(container: Container) -> TaskHandle:
    return TaskHandle(container_id=f"c-{container.task_id}", pid=container.pid, hostname=container.hostname)


def _exit(container: Container) -> ExitStatus | None:
    code = container.exit_code
    if code is None:
        return None
    return ExitStatus(code=code, error=f"task: non-zero exit ({code})" if code else "", is_interrupted=container.is_interrupted)
