"""`--in-place` where a swarm on the cluster's own hosts runs the stacks: their services come here one by one, and go back.

Whoever keeps no data starts beside Swarm's tasks, and has the clients before these end. The others' successors are made ahead,
and start when Swarm's tasks have ended: that is asked for once they wait for nothing else.
"""

from __future__ import annotations

import contextlib
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass

import click

from stackd.api.control.service import TASKS, ListRequest
from stackd.api.control.swarm_migration import SWARM, SwarmRequest, SwarmServiceView, SwarmView
from stackd.api.node import ContainerView
from stackd.api.views import TaskView
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.cli.core.invocation import Daemon, Invocation
from stackd.cli.stack_files import StackFile
from stackd.engine.state.values import VolumeHome
from stackd.spec.stack import MountType, PublishMode, ServiceMode, ServiceSpec, TaskSpec

DRAIN_SECONDS = 10.0
"""How long clients of Swarm's last tasks get for what they have begun."""

END_SECONDS = 60.0
"""How long Swarm may take to end tasks, or to have them again."""

_LOOK_SECONDS = 0.1
_STEADY = (ServiceMode.REPLICATED, ServiceMode.GLOBAL)
"""Jobs begin anew in any case."""

_NO_DATA = ("/run/", "/var/run/", "/dev/", "/proc", "/sys")
"""Folders of a host in which nobody keeps data: sockets lie there, and what the kernel says."""


def keeps_data(spec: TaskSpec) -> bool:
    """Whether two tasks might write to the same data."""
    return any(
        not mount.read_only
        and (
            (mount.type is MountType.VOLUME and bool(mount.source))
            or (mount.type is MountType.BIND and not mount.source.startswith(_NO_DATA))
        )
        for mount in spec.container.mounts
    )


@dataclass(frozen=True, slots=True)
class _Arrival:
    """A service that a swarm has, and that is to come here."""

    name: str
    spec: ServiceSpec
    there: SwarmServiceView
    beside: bool


class SwarmMove:
    """What the swarm runs for some stack files. Its steps are those of `api.control.swarm_migration`. Raises Refused if it can't be moved."""

    def __init__(self, daemon: Daemon, files: Sequence[StackFile]) -> None:
        self._daemon = daemon
        self._stacks = tuple(file.spec.name for file in files)
        self._views = _step(daemon, "look", self._stacks)
        known = {service.name: service for view in self._views for service in view.services if not service.silent}
        running = {task.service for view in self._views if view.swarm_node for task in view.tasks}
        specs = {f"{file.spec.name}_{one.name}": one for file in files for one in file.spec.services}
        wanted = [name for name, one in specs.items() if one.settings.mode in _STEADY and (name in running or name in known)]
        if wanted and not known:
            hint = "let one of its managers join this cluster, or scale its services to 0 and deploy without --in-place"
            raise Refused("cli.in_place.swarm", f"no node here manages the swarm that runs {wanted[0]}", hint=hint)
        present = {name: known[name] for name in wanted if name in known}
        self._arrivals = [
            _Arrival(name, specs[name], there, self._comes_beside(specs[name])) for name, there in present.items()
        ]
        self._check_hosts()

    def __bool__(self) -> bool:
        return bool(self._arrivals)

    def _comes_beside(self, service: ServiceSpec) -> bool:
        leads = all(view.leads_ports for view in self._views)
        return not keeps_data(service.task) and (leads or not service.task.ports)

    def _check_hosts(self) -> None:
        """Raises Refused if tasks run where stackd doesn't."""
        ours = {view.swarm_node for view in self._views}
        for one in self._arrivals:
            if set(one.there.nodes) - ours:
                hint = "let all hosts on which the stack runs join this cluster first: `docker service ps` lists them"
                message = f"{one.name} also runs on hosts that are no nodes of this cluster"
                raise Refused("cli.in_place.hosts", message, hint=hint)

    @property
    def containers(self) -> tuple[ContainerView, ...]:
        """What becomes of each container."""
        fates = {one.name: "followed" if one.beside else "replaced" for one in self._arrivals}
        return tuple(
            ContainerView(
                service=task.service,
                slot=task.slot,
                container_id=task.container_id,
                name=task.name,
                started_at=task.started_at,
                fate=fates[task.service],
                node=view.node,
            )
            for view in self._views
            for task in view.tasks
            if task.service in fates
        )

    @property
    def homes(self) -> tuple[VolumeHome, ...]:
        """Where the data of the services is."""
        return tuple(
            VolumeHome(volume=volume, service=task.service, slot=task.slot, node_id=NodeId(view.node_id))
            for view in self._views
            for task in view.tasks
            for volume in task.volumes
            if task.slot and any(one.name == task.service for one in self._arrivals)
        )

    @contextlib.contextmanager
    def agreed(self) -> Iterator[None]:
        """The tasks that the block asks for stand in for Swarm's; not if it fails."""
        if self:
            self._all("take", self._names(), beside=self._names(beside=True))
        try:
            yield
        except BaseException:
            if self:
                self._all("forget")
            raise

    @contextlib.contextmanager
    def handing_over(self, invocation: Invocation) -> Iterator[None]:
        """While the block waits for the new tasks, Swarm ends those of its own that they wait for."""
        over = threading.Event()
        thread = threading.Thread(target=self._hand_over, args=(invocation, over), name="swarm", daemon=True)
        thread.start()
        try:
            yield
        finally:
            over.set()
            thread.join()

    def _hand_over(self, invocation: Invocation, over: threading.Event) -> None:
        waiting = list(self._names(beside=False))
        with invocation.daemon() as daemon:
            while waiting and not over.wait(_LOOK_SECONDS):
                try:
                    for name in [name for name in waiting if _is_ready(daemon, name)]:
                        _step(daemon, "silence", self._stacks, (name,), node_id=_manager(self._views))
                        waiting.remove(name)
                except Unavailable:
                    pass  # another manager may be about to lead
                except StackdError as error:
                    click.echo(f"Swarm doesn't end its tasks: {error.message}", err=True)
                    return

    def finish(self) -> None:
        """The new tasks run, and have the clients: end what is left in the swarm. Raises Refused if clients would be lost."""
        if self:
            self._end_there()
        if moved := {name for view in self._views for name in view.beside}.union(self._names(beside=True)):
            self._all("settle", tuple(sorted(moved)))

    def _end_there(self) -> None:
        self._check_doors()
        beside = self._names(beside=True)
        ports = tuple(sorted({port for one in self._arrivals if one.beside for port in one.there.ports}))
        self._all("drain", beside, ports=ports, seconds=DRAIN_SECONDS)
        self._all("silence", self._names(), node_id=_manager(self._views))
        _until(lambda: not self._left(), "Swarm's tasks have ended")

    def _left(self) -> bool:
        names = self._names()
        return any(task.service in names for view in self._all("look") for task in view.tasks)

    def _check_doors(self) -> None:
        """A port in host mode answers where a task is: clients that ask elsewhere would find nobody."""
        for one in self._arrivals:
            if not any(port.mode is PublishMode.HOST for port in one.spec.task.ports):
                continue
            before = {view.node for view in self._views for task in view.tasks if task.service == one.name}
            present = {task.node for task in _tasks(self._daemon, one.name)}
            if one.beside and (lost := sorted(before - present)):
                message = f"{one.name} has no task on {', '.join(lost)}, where Swarm's still takes requests; both run on"
                hint = "constrain it to these nodes, or publish its port in ingress mode, and apply again"
                raise Refused("cli.in_place.doors", message, hint=hint)

    def _names(self, *, beside: bool | None = None) -> tuple[str, ...]:
        return tuple(one.name for one in self._arrivals if beside in (None, one.beside))

    def _all(self, step: str, services: tuple[str, ...] = (), **more: object) -> tuple[SwarmView, ...]:
        return _step(self._daemon, step, self._stacks, services, **more)


class SwarmReturn:
    """The way back of one stack."""

    def __init__(self, daemon: Daemon, stack: str) -> None:
        self._daemon = daemon
        self._stack = stack
        self._views = _step(daemon, "look", (stack,))
        self._silent = {service.name: service for view in self._views for service in view.services if service.silent}
        known = {service.name for view in self._views for service in view.services}
        self._followed = {name for view in self._views for name in view.beside} & known
        self._beside = tuple(sorted(self._followed & self._silent.keys()))

    @property
    def services(self) -> tuple[str, ...]:
        """Those that Swarm gets back, or still has: a move may have been broken off."""
        return tuple(sorted(self._silent.keys() | self._followed))

    def begin(self) -> None:
        """Have Swarm run again what can run beside our tasks, before these go, and tell it where data is."""
        for name in self._silent.keys() - set(self._beside):
            nodes = {task.node for task in _tasks(self._daemon, name)}
            hosts = [view.swarm_host for view in self._views if view.node in nodes]
            if len(hosts) == 1:
                self._all("pin", (name,), host=hosts[0], node_id=_manager(self._views))
        if not self._beside:
            return
        self._all("yield", self._beside)
        self._all("wake", self._beside, node_id=_manager(self._views))
        with contextlib.suppress(Unavailable):  # what it needs may come back with the rest of the stack
            _until(self._is_back, "Swarm runs its tasks again")
            for name in self._beside:
                self._all("greet", (name,), ports=self._silent[name].ports)

    def _is_back(self) -> bool:
        found = {service.name: service for view in self._all("look") for service in view.services}
        return all(len(found[name].nodes) >= self._silent[name].wanted for name in self._beside if name in found)

    def undo(self) -> None:
        """The stack stays here after all."""
        if self._beside:
            self._all("silence", self._beside, node_id=_manager(self._views))
            _until(lambda: not self._runs_there(), "Swarm's tasks have ended")
            self._all("settle", self._beside)

    def _runs_there(self) -> bool:
        return any(task.service in self._beside for view in self._all("look") for task in view.tasks)

    def go_on(self) -> tuple[str, ...]:
        """Give back what has ended here, and say what hasn't. Nothing: all is over."""
        if not self.services:
            return ()
        views = self._all("look")
        own = tuple(name for view in views for name in view.own)
        running = [name for view in views for name in view.running]
        silent = {service.name for view in views for service in view.services if service.silent}
        free = tuple(sorted(name for name in silent if not any(one.startswith(f"{name}.") for one in running)))
        if free:
            self._all("wake", free, node_id=_manager(self._views))
        if not own:
            self._all("forget")
        return own

    def _all(self, step: str, services: tuple[str, ...] = (), **more: object) -> tuple[SwarmView, ...]:
        return _step(self._daemon, step, (self._stack,), services, **more)


def _step(
    daemon: Daemon, step: str, stacks: tuple[str, ...], services: tuple[str, ...] = (), **more: object
) -> tuple[SwarmView, ...]:
    request = SwarmRequest(step=step, stacks=stacks, services=services, **more)  # type: ignore[arg-type]  # its other fields
    return daemon.call(SWARM, request).items


def _manager(views: Iterable[SwarmView]) -> str:
    """The node that is asked to change the swarm."""
    return next(view.node_id for view in views if view.manages)


def _tasks(daemon: Daemon, service: str) -> list[TaskView]:
    found = daemon.call(TASKS, ListRequest(service=service, history=False)).items
    return [task for task in found if task.desired_state == "running"]


def _is_ready(daemon: Daemon, service: str) -> bool:
    """Whether its tasks wait for nothing but Swarm's."""
    tasks = _tasks(daemon, service)
    return bool(tasks) and all(task.state in ("starting", "running") for task in tasks)


def _until(is_so: Callable[[], bool], what: str) -> None:
    """Raises Unavailable if it isn't so in time."""
    deadline = time.monotonic() + END_SECONDS
    while not is_so():
        if time.monotonic() > deadline:
            message = f"not within {END_SECONDS:.0f} s: {what}"
            raise Unavailable("cli.in_place.slow", message, hint="`docker service ps` says why")
        time.sleep(_LOOK_SECONDS)
