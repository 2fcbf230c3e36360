"""`--in-place` for Swarm: migrates services one by one from a swarm on the same hosts, and back again.

A stateless service starts alongside its Swarm tasks and takes over their traffic before they stop. For a stateful service, the
new tasks are prepared in advance and start once the Swarm tasks have stopped. Swarm is told to stop them only when the new
tasks are otherwise ready.
"""

from __future__ import annotations

import contextlib
import re
import threading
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
from stackd.cli.wait.poll import poll_until
from stackd.engine.state.values import VolumeLocation
from stackd.spec.stack import PublishMode, ServiceMode, ServiceSpec, TaskSpec
from stackd.spec.volumes.mount_kinds import HOST_PATHS, NAMED_VOLUMES, writes_to

DRAIN_SECONDS = 10.0
"""Time allowed, during a migration from Docker Swarm to stackd, for open connections to the old Swarm tasks to finish before
those tasks are stopped.
"""

SWARM_TIMEOUT_SECONDS = 60.0
"""Maximum time to wait for Swarm to stop or restart its tasks."""

_POLL_INTERVAL_SECONDS = 0.1
_MIGRATED_MODES = (ServiceMode.REPLICATED, ServiceMode.GLOBAL)
"""Service modes that are migrated live from Docker Swarm to stackd. Jobs are excluded, because they always run again from the
start.
"""

_STATELESS_PATHS = re.compile(r"/(run|var/run|dev)/|/(proc|sys)(/|$)")
"""Host paths that hold only sockets and kernel interfaces. Mounting them doesn't make a service stateful."""


def is_stateful(spec: TaskSpec) -> bool:
    """Return True if the task has a writable named volume or data bind mount, so that two tasks could write to the same
    data.
    """
    for mount in spec.container.mounts:
        if writes_to(mount, NAMED_VOLUMES):
            return True
        if writes_to(mount, HOST_PATHS) and not _STATELESS_PATHS.match(mount.source):
            return True
    return False


@dataclass(frozen=True, slots=True)
class _MigratingService:
    """A Swarm service that is being migrated to stackd."""

    name: str
    spec: ServiceSpec
    swarm_service: SwarmServiceView
    overlaps: bool


class SwarmMigration:
    """Moves the services defined in the given stack files from Docker Swarm to stackd on the same hosts, for `stackd apply
    --in-place`. Each step is a request to the cluster (see `api.control.swarm_migration`).

    The constructor raises Refused if the services can't be migrated.
    """

    def __init__(self, daemon: Daemon, files: Sequence[StackFile]) -> None:
        self._daemon = daemon
        self._stacks = tuple(file.spec.name for file in files)
        self._views = _request_step(daemon, "look", self._stacks)
        known = {service.name: service for view in self._views for service in view.services if not service.silent}
        running = {task.service for view in self._views if view.swarm_node for task in view.tasks}
        specs = {f"{file.spec.name}_{one.name}": one for file in files for one in file.spec.services}
        wanted = [
            name for name, one in specs.items() if one.settings.mode in _MIGRATED_MODES and (name in running or name in known)
        ]
        if wanted and not known:
            hint = (
                "join one of the Swarm managers to this cluster, or scale the Swarm services to 0 and deploy without --in-place"
            )
            raise Refused(
                "cli.in_place.swarm", f"no node in this cluster is a manager of the swarm that runs {wanted[0]}", hint=hint
            )
        present = {name: known[name] for name in wanted if name in known}
        self._services = [
            _MigratingService(name, specs[name], swarm_service, self._can_overlap(specs[name]))
            for name, swarm_service in present.items()
        ]
        self._check_hosts()

    def __bool__(self) -> bool:
        return bool(self._services)

    def _can_overlap(self, service: ServiceSpec) -> bool:
        can_redirect = all(view.leads_ports for view in self._views)
        return not is_stateful(service.task) and (can_redirect or not service.task.ports)

    def _check_hosts(self) -> None:
        """Raise Refused if a Docker Swarm service that is to be migrated has a task on a host that isn't a node of the stackd
        cluster.
        """
        ours = {view.swarm_node for view in self._views}
        for one in self._services:
            if set(one.swarm_service.nodes) - ours:
                hint = "join all hosts that run the stack to this cluster first; run `docker service ps` to list them"
                message = f"{one.name} also runs on hosts that are not in this cluster"
                raise Refused("cli.in_place.hosts", message, hint=hint)

    @property
    def containers(self) -> tuple[ContainerView, ...]:
        """Return the containers of the services being migrated from Swarm, each with what the migration will do to it."""
        outcomes = {one.name: "followed" if one.overlaps else "replaced" for one in self._services}
        return tuple(
            ContainerView(
                service=task.service,
                slot=task.slot,
                container_id=task.container_id,
                name=task.name,
                started_at=task.started_at,
                fate=outcomes[task.service],
                node=view.node,
            )
            for view in self._views
            for task in view.tasks
            if task.service in outcomes
        )

    @property
    def volume_affinities(self) -> tuple[VolumeLocation, ...]:
        """Return the node that holds the volume data of each replica that is being migrated from Swarm, so that its new task
        runs there.
        """
        return tuple(
            VolumeLocation(volume=volume, service=task.service, slot=task.slot, node_id=NodeId(view.node_id))
            for view in self._views
            for task in view.tasks
            for volume in task.volumes
            if task.slot and any(one.name == task.service for one in self._services)
        )

    @contextlib.contextmanager
    def register_successors(self) -> Iterator[None]:
        """Mark the stackd tasks created inside the `with` block as replacements for the Swarm tasks. Undo this if the block
        raises.
        """
        if self:
            self._run_step("take", self._names(), beside=self._names(beside=True))
        try:
            yield
        except BaseException:
            if self:
                self._run_step("forget")
            raise

    @contextlib.contextmanager
    def handing_over(self, invocation: Invocation) -> Iterator[None]:
        """Stop each stateful service's Swarm tasks as soon as their stackd replacements are ready, while the `with` block waits
        for the rollout.
        """
        finished = threading.Event()
        thread = threading.Thread(target=self._hand_over, args=(invocation, finished), name="swarm", daemon=True)
        thread.start()
        try:
            yield
        finally:
            finished.set()
            thread.join()

    def _hand_over(self, invocation: Invocation, finished: threading.Event) -> None:
        waiting = list(self._names(beside=False))
        with invocation.daemon() as daemon:
            while waiting and not finished.wait(_POLL_INTERVAL_SECONDS):
                try:
                    for name in [name for name in waiting if _is_ready(daemon, name)]:
                        _request_step(daemon, "silence", self._stacks, (name,), node_id=_swarm_manager_id(self._views))
                        waiting.remove(name)
                except Unavailable:
                    pass  # a leader election may be in progress
                except StackdError as error:
                    click.echo(f"failed to stop the Swarm tasks: {error.message}", err=True)
                    return

    def finish(self) -> None:
        """Complete a migration from Docker Swarm: stop the remaining Swarm tasks once their stackd replacements are serving the
        traffic. Raises Refused if that would leave a host-mode port unserved on a node.
        """
        if self:
            self._stop_swarm_tasks()
        if moved := {name for view in self._views for name in view.beside}.union(self._names(beside=True)):
            self._run_step("settle", tuple(sorted(moved)))

    def _stop_swarm_tasks(self) -> None:
        self._check_host_ports()
        beside = self._names(beside=True)
        ports = tuple(sorted({port for one in self._services if one.overlaps for port in one.swarm_service.ports}))
        self._run_step("drain", beside, ports=ports, seconds=DRAIN_SECONDS)
        self._run_step("silence", self._names(), node_id=_swarm_manager_id(self._views))
        _wait_for_swarm(lambda: not self._has_swarm_tasks(), "the Swarm tasks to stop")

    def _has_swarm_tasks(self) -> bool:
        names = self._names()
        return any(task.service in names for view in self._run_step("look") for task in view.tasks)

    def _check_host_ports(self) -> None:
        """Raise Refused if migrating from Swarm would leave a host-mode port unserved on a node, because no stackd task runs
        there.
        """
        for one in self._services:
            if not any(port.mode is PublishMode.HOST for port in one.spec.task.ports):
                continue
            before = {view.node for view in self._views for task in view.tasks if task.service == one.name}
            present = {task.node for task in _tasks(self._daemon, one.name)}
            if one.overlaps and (lost := sorted(before - present)):
                message = (
                    f"{one.name} has no task on {', '.join(lost)}, where Swarm still serves requests; both services keep "
                    "running"
                )
                hint = (
                    "constrain the service to the nodes where Swarm runs it, or publish its port in ingress mode, "
                    "and apply again"
                )
                raise Refused("cli.in_place.doors", message, hint=hint)

    def _names(self, *, beside: bool | None = None) -> tuple[str, ...]:
        return tuple(one.name for one in self._services if beside in (None, one.overlaps))

    def _run_step(self, step: str, services: tuple[str, ...] = (), **more: object) -> tuple[SwarmView, ...]:
        return _request_step(self._daemon, step, self._stacks, services, **more)


class SwarmRelease:
    """Migrates one stack from stackd back to Docker Swarm, for `stackd stack hand-back`."""

    def __init__(self, daemon: Daemon, stack: str) -> None:
        self._daemon = daemon
        self._stack = stack
        self._views = _request_step(daemon, "look", (stack,))
        self._stopped = {service.name: service for view in self._views for service in view.services if service.silent}
        known = {service.name for view in self._views for service in view.services}
        self._overlapping = {name for view in self._views for name in view.beside} & known
        self._restart_first = tuple(sorted(self._overlapping & self._stopped.keys()))

    @property
    def services(self) -> tuple[str, ...]:
        """Return the names of the services that `stack hand-back` moves from stackd to Docker Swarm, including those that
        an interrupted migration left running in both.
        """
        return tuple(sorted(self._stopped.keys() | self._overlapping))

    def begin(self) -> None:
        """Start moving a stack back to Swarm: restart its stateless services there first, and pin stateful ones to the node
        with their data.
        """
        for name in self._stopped.keys() - set(self._restart_first):
            nodes = {task.node for task in _tasks(self._daemon, name)}
            hosts = [view.swarm_host for view in self._views if view.node in nodes]
            if len(hosts) == 1:
                self._run_step("pin", (name,), host=hosts[0], node_id=_swarm_manager_id(self._views))
        if not self._restart_first:
            return
        self._run_step("yield", self._restart_first)
        self._run_step("wake", self._restart_first, node_id=_swarm_manager_id(self._views))
        with contextlib.suppress(Unavailable):  # the service may depend on others that are restored later
            _wait_for_swarm(self._is_restarted, "Swarm to restart its tasks")
            for name in self._restart_first:
                self._run_step("greet", (name,), ports=self._stopped[name].ports)

    def _is_restarted(self) -> bool:
        found = {service.name: service for view in self._run_step("look") for service in view.services}
        return all(len(found[name].nodes) >= self._stopped[name].wanted for name in self._restart_first if name in found)

    def undo(self) -> None:
        """Cancel the migration back to Swarm, and keep the stack in stackd."""
        if self._restart_first:
            self._run_step("silence", self._restart_first, node_id=_swarm_manager_id(self._views))
            _wait_for_swarm(lambda: not self._runs_in_swarm(), "the Swarm tasks to stop")
            self._run_step("settle", self._restart_first)

    def _runs_in_swarm(self) -> bool:
        return any(task.service in self._restart_first for view in self._run_step("look") for task in view.tasks)

    def advance(self) -> tuple[str, ...]:
        """Continue moving a stack back to Docker Swarm: restart there each service whose stackd tasks have stopped. Return the
        names of the stackd tasks that remain, or () when the move is complete.
        """
        if not self.services:
            return ()
        views = self._run_step("look")
        own = tuple(name for view in views for name in view.own)
        running = [name for view in views for name in view.running]
        silent = {service.name for view in views for service in view.services if service.silent}
        free = tuple(sorted(name for name in silent if not any(one.startswith(f"{name}.") for one in running)))
        if free:
            self._run_step("wake", free, node_id=_swarm_manager_id(self._views))
        if not own:
            self._run_step("forget")
        return own

    def _run_step(self, step: str, services: tuple[str, ...] = (), **more: object) -> tuple[SwarmView, ...]:
        return _request_step(self._daemon, step, (self._stack,), services, **more)


def _request_step(
    daemon: Daemon, step: str, stacks: tuple[str, ...], services: tuple[str, ...] = (), **more: object
) -> tuple[SwarmView, ...]:
    # `more` holds the other request fields
    request = SwarmRequest(step=step, stacks=stacks, services=services, **more)  # type: ignore[arg-type]
    return daemon.call(SWARM, request).items


def _swarm_manager_id(views: Iterable[SwarmView]) -> str:
    """Return the ID of a stackd node whose host is also a Docker Swarm manager, and so can change Swarm services during a
    migration.
    """
    return next(view.node_id for view in views if view.manages)


def _tasks(daemon: Daemon, service: str) -> list[TaskView]:
    found = daemon.call(TASKS, ListRequest(service=service, history=False)).items
    return [task for task in found if task.desired_state == "running"]


def _is_ready(daemon: Daemon, service: str) -> bool:
    """Return True if the Docker Swarm tasks of a migrating service can be stopped: all of the stackd tasks that replace them
    are running, or are only waiting for them to stop.
    """
    tasks = _tasks(daemon, service)
    return bool(tasks) and all(task.state in ("starting", "running") for task in tasks)


def _wait_for_swarm(condition: Callable[[], bool], description: str) -> None:
    """Wait until Docker Swarm reaches the expected state. Raises Unavailable after SWARM_TIMEOUT_SECONDS."""
    if not poll_until(condition, SWARM_TIMEOUT_SECONDS, _POLL_INTERVAL_SECONDS):
        message = f"timed out after {SWARM_TIMEOUT_SECONDS:.0f} s waiting for {description}"
        raise Unavailable("cli.in_place.slow", message, hint="run `docker service ps` for details")
