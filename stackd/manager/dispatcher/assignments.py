"""Computation of the task assignment messages for one agent, by comparing the cluster state with what was already sent. No I/O.

Invariant: a complete set followed by all its increments, in order, equals a fresh complete set. Configs, secrets and networks
are sent once, only to nodes with a live task that uses them, and are dropped with the last such task. Registry logins likewise
go only to nodes whose tasks pull from that registry, or would after a failover of their mirror.
"""

from __future__ import annotations

import logging
from collections import Counter
from collections.abc import Container, Iterable, Sequence
from dataclasses import dataclass
from functools import partial

import msgspec

from stackd.api.agent.messages import Assignment, Assignments, FileContent, SpecContent
from stackd.base.errors import StackdError
from stackd.base.ids import BlobDigest, NodeId, SpecDigest, TaskId
from stackd.base.time import Duration, Instant
from stackd.engine.orchestrate.ready_requests import ready_request
from stackd.engine.orchestrate.served_ports import awaited_ports, outage_ports
from stackd.engine.slots.readiness import confirmation_time, is_proven
from stackd.engine.slots.releases.grace_periods import extended_grace
from stackd.engine.slots.releases.untried_images import has_untried_image
from stackd.engine.slots.replacement_order import task_starts_first
from stackd.engine.slots.routes.request_draining import finish_time
from stackd.engine.slots.slots import is_live, spec_of
from stackd.engine.slots.volumes.container_handover import copy_source_of, held_containers, predecessor_of
from stackd.engine.slots.volumes.hostnames import lasting_hostname
from stackd.engine.slots.volumes.watched_data import watched_data
from stackd.engine.state.images.image_pins import command_to_leave_build
from stackd.engine.state.mirrors.members import standby_services
from stackd.engine.state.mirrors.tasks import mirrored_volumes
from stackd.engine.state.model import Blob, Service, SpecRow, Task
from stackd.engine.state.networks.properties import PREDEFINED
from stackd.engine.state.routes.listening import AwaitedPorts
from stackd.engine.state.services.executor_choice import chosen_executor
from stackd.engine.state.services.restart_rules import has_movable_data
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.task_state import TaskState, is_terminal
from stackd.engine.state.values import PushedImage, SealedLogin
from stackd.engine.state.values.data_identity import (
    ExpectedCopy,
)
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import (
    expected_copies,
)
from stackd.engine.state.volumes.layers import layer_owner
from stackd.engine.state.volumes.new_folders import creatable_folders
from stackd.engine.update.versions import earlier_version
from stackd.images.logins import RegistryLogin, registry_of
from stackd.manager.core.faults import FaultLog, Work
from stackd.manager.core.interfaces import OpenBlob
from stackd.manager.dispatcher.copied_settings import copied_settings
from stackd.manager.images.registry_logins import unseal_login
from stackd.spec.stack import CONTAINER, MountType, Port

log = logging.getLogger(__name__)

FILE_BYTES_PER_MESSAGE = 4 * 1024 * 1024
"""Maximum size of config and secret data in one message to an agent, to stay below the transport's limit. The remainder follows
in further messages, and the tasks that need it wait.
"""

_DOCKER = "docker"
"""Name of the executor that runs tasks through Docker Engine. A node that has it pulls an image for every task."""


@dataclass(frozen=True, slots=True)
class _SentTask:
    """A task as it was sent to the agent. The observed status is excluded, because the agent is its source."""

    assignment: Assignment
    files: frozenset[BlobDigest]
    networks: frozenset[str]
    registries: frozenset[str] = frozenset()


class _RefCounts:
    """Tracks which objects of one kind (specs, configs and secrets, or networks) an agent needs, by counting the node's tasks
    that use each, and which of them it has already been sent.
    """

    def __init__(self) -> None:
        self._counts: Counter[str] = Counter()
        self._held: set[str] = set()
        self._changed: set[str] = set()

    def add(self, names: Iterable[str]) -> None:
        for name in names:
            self._counts[name] += 1
            self._changed.add(name)

    def release(self, names: Iterable[str]) -> None:
        for name in names:
            self._counts[name] -= 1
            self._changed.add(name)

    def take_changes(self) -> tuple[list[str], list[str]]:
        """Return the objects to send to the agent and the objects that it can drop, since the last call."""
        lacking: list[str] = []
        unused: list[str] = []
        for name in sorted(self._changed):
            if self._counts[name] and name not in self._held:
                lacking.append(name)
            elif not self._counts[name]:
                del self._counts[name]
                if name in self._held:
                    unused.append(name)
        self._changed.clear()
        self._held.update(lacking)
        self._held.difference_update(unused)
        return lacking, unused


class NodeAssignments:
    """Tracks which tasks, specs, secrets and networks one node's agent has been sent in its current session, and computes the
    messages that bring it up to date.
    """

    def __init__(
        self, view: View, node_id: NodeId, open_blob: OpenBlob, held: Container[TaskId] = (), faults: FaultLog | None = None
    ) -> None:
        """Create the assignment state of one agent session. Tasks in `held` are draining their connections, so the order to
        stop them is withheld from the agent for now.
        """
        self._held = held
        self._faults = faults or FaultLog(strict=True)
        self._view = view
        self._node_id = node_id
        self._open_blob = open_blob
        self._sequence = 0
        self._sent: dict[TaskId, _SentTask] = {}
        self._specs = _RefCounts()
        self._files = _RefCounts()
        self._networks = _RefCounts()
        self._registries: Counter[str] = Counter()
        self._standby_registries: set[str] = set()
        self.has_stale_standby = True
        """True if the services that would fail over to the node may have changed."""
        self._logins: tuple[SealedLogin, ...] = ()
        self._images: tuple[PushedImage, ...] = ()
        self._volumes: tuple[ExpectedCopy, ...] = ()
        self.has_stale_volumes = True
        """True if the records of the node's volumes may have changed since they were sent."""
        self._containers: tuple[TaskId, ...] | None = None
        self.has_stale_containers = True
        """The same for the containers that the node must hold."""

    def knows(self, task_id: TaskId) -> bool:
        """Return True if the task was sent to the agent and has not been removed since."""
        return task_id in self._sent

    def complete(self) -> list[Assignments]:
        """Return the assignment messages that open an agent session. The first is marked as the node's complete set of
        tasks.
        """
        return self._messages([task.id for task in self._view.tasks_of_node(self._node_id)], complete=True)

    def changes(self, touched: Iterable[TaskId]) -> list[Assignments]:
        """Return the incremental assignment messages for tasks that may have changed. The result is often empty."""
        return self._messages(touched, complete=False)

    def _messages(self, touched: Iterable[TaskId], *, complete: bool) -> list[Assignments]:
        tasks: list[Assignment] = []
        removed: list[TaskId] = []
        for task_id in sorted(touched):
            sent, desired = self._sent.get(task_id), self._desired_or_sent(task_id)
            if sent == desired:
                continue
            self._record_change(task_id, sent, desired)
            if desired is None:
                removed.append(task_id)
            elif sent is None or sent.assignment != desired.assignment:
                tasks.append(_with_status(desired.assignment, self._view.status_of(task_id)))
        specs, unused_specs = self._specs.take_changes()
        files, unused_files = self._files.take_changes()
        networks, unused_networks = self._networks.take_changes()
        dropped = (*unused_specs, *unused_files)
        logins, images, volumes = self._changed_logins(), self._changed_images(), self._changed_volumes()
        containers = self._changed_containers()
        pieces = self._file_pieces(files)
        has_changes = tasks or removed or specs or networks or dropped or unused_networks or any(pieces)
        if not (complete or has_changes) and logins is None and images is None and volumes is None and containers is None:
            return []
        first = Assignments(
            sequence=self._next(),
            complete=complete,
            tasks=tuple(tasks),
            removed=tuple(removed),
            specs=tuple(_spec_content(row) for name in specs if (row := self._view.specs.get(name))),
            files=pieces[0],
            dropped=dropped,
            networks=tuple(known.spec for name in networks if (known := self._view.networks.get(name))),
            dropped_networks=tuple(unused_networks),
            logins=logins,
            images=images,
            volumes=volumes,
            held_containers=containers,
        )
        return [first, *(Assignments(sequence=self._next(), complete=False, files=piece) for piece in pieces[1:])]

    def _next(self) -> int:
        self._sequence += 1
        return self._sequence

    def _record_change(self, task_id: TaskId, sent: _SentTask | None, desired: _SentTask | None) -> None:
        """Record what the agent is sent for one changed task, and update the reference counts of the objects that the task
        uses.
        """
        if desired is not None:
            self._sent[task_id] = desired
            self._specs.add((desired.assignment.spec_digest,))
            self._files.add(desired.files)
            self._networks.add(desired.networks)
            self._registries.update(desired.registries)
        if sent is not None:
            self._specs.release((sent.assignment.spec_digest,))
            self._files.release(sent.files)
            self._networks.release(sent.networks)
            self._registries.subtract(sent.registries)
            if desired is None:
                del self._sent[task_id]

    def _desired_or_sent(self, task_id: TaskId) -> _SentTask | None:
        """Return what the agent should be sent for a task. If a bug makes computing that raise, return what it was last sent,
        so that the task is left alone.
        """
        work = Work("dispatcher", f"assign task {task_id}", task_id, (Task, task_id))
        return self._faults.attempt(work, partial(self._desired, task_id), lambda _: self._sent.get(task_id))

    def _desired(self, task_id: TaskId) -> _SentTask | None:
        """Return the assignment that the agent should have for a task, or None if the task is not assigned to its node."""
        task = self._view.tasks.get(task_id)
        if task is None or task.node_id != self._node_id:
            return None
        if task_id in self._held:
            task = msgspec.structs.replace(task, desired=TaskState.COMPLETE if task.iteration else TaskState.RUNNING)
        status = self._view.status_of(task_id)
        row = self._view.specs.get(task.spec)
        if status.state < TaskState.ASSIGNED or row is None:
            return None
        if _is_finished(task, status):
            return _SentTask(assignment=self._assignment(task), files=frozenset(), networks=frozenset())
        return _SentTask(
            assignment=self._assignment(task),
            files=_files(row),
            networks=_networks(row),
            registries=self._registries_of(task, row),
        )

    def _registries_of(self, task: Task, row: SpecRow) -> frozenset[str]:
        """Return the registries of a task's image, and of those that it mounts. A plain host process has none."""
        node = self._view.node_statuses.get(self._node_id)
        pulls = self._runs_image(task) or (node is not None and _DOCKER in node.description.executors)
        if not pulls:
            return frozenset()
        mounted = (mount.source for mount in row.spec.container.mounts if mount.type is MountType.IMAGE)
        return frozenset(map(registry_of, (row.spec.container.image, *mounted)))

    def _changed_logins(self) -> tuple[RegistryLogin, ...] | None:
        """Return the logins for the registries of this node's tasks and mirrors, or None if they are unchanged."""
        if self.has_stale_standby:
            self.has_stale_standby = False
            specs = (spec_of(self._view, service.spec) for service in standby_services(self._view, self._node_id))
            self._standby_registries = {registry_of(spec.container.image) for spec in specs}
        known = self._view.cluster.logins if self._view.cluster is not None else ()
        needed = tuple(one for one in known if self._registries[one.registry] or one.registry in self._standby_registries)
        if needed == self._logins:
            return None
        self._logins = needed
        return tuple(filter(None, (self._unseal_login(one) for one in needed)))

    def _changed_images(self) -> tuple[PushedImage, ...] | None:
        """Return the list of images that users have uploaded directly to the cluster, or None if it has not changed since it
        was last sent to the agent.
        """
        known = self._view.cluster.images if self._view.cluster is not None else ()
        if known == self._images:
            return None
        self._images = known
        return known

    def _changed_volumes(self) -> tuple[ExpectedCopy, ...] | None:
        """Return what the cluster expects of the node's volumes, or None if the agent already knows it."""
        if not self.has_stale_volumes:
            return None
        self.has_stale_volumes = False
        sent, self._volumes = self._volumes, expected_copies(self._view, self._node_id)
        return None if sent == self._volumes else self._volumes

    def _changed_containers(self) -> tuple[TaskId, ...] | None:
        """Return the tasks whose containers the node must hold, or None if the agent already knows them."""
        if not self.has_stale_containers:
            return None
        self.has_stale_containers = False
        sent, self._containers = self._containers, held_containers(self._view, self._node_id)
        return None if sent == self._containers else self._containers

    def _unseal_login(self, login: SealedLogin) -> RegistryLogin | None:
        try:
            return unseal_login(login, self._open_blob)
        except StackdError as error:
            log.error("failed to unseal registry login: registry=%s error=%s", login.registry, error)
            return None

    def _assignment(self, task: Task) -> Assignment:
        service, row = self._view.services.get(task.service_id), self._view.specs.get(task.spec)
        checks_host, checks_program = self._start_checks(service, task)
        return Assignment(
            id=task.id,
            service_id=task.service_id,
            stack=service.stack if service else "",
            service=service.name if service else "",
            slot=task.slot,
            node_id=task.node_id,
            spec_digest=task.spec,
            desired=task.desired,
            status=_UNKNOWN,
            revision=task.revision,
            service_labels=(earlier_version(service, task) or service).settings.labels if service else (),
            generic=task.generic,
            ports=self._allocated_ports(service, task) if service else (),
            allowed=_allowed(service, task) if service else (),
            attachments=task.attachments,
            runs_image=self._runs_image(task),
            is_canary=task.is_canary,
            early_check=task.early_check,
            early_check_ports=task.early_check_ports,
            finish_time_ns=finish_time(self._view, task),
            extended_grace_ns=extended_grace(self._view, task),
            outage_ports=outage_ports(self._view, task),
            is_withdrawn=task.is_withdrawn,
            starts_soon=task.starts_soon,
            watched=watched_data(self._view, service, task) if service else None,
            write_check_at=task.write_check_at,
            layer_owner=layer_owner(self._view, service) if service else Instant(0),
            network_task=task.network_task,
            has_movable_data=service is None or row is None or has_movable_data(row.spec, service.settings),
            restarts=task.restarts,
            unlimited_pids=bool(service and service.settings.unlimited_pids and row and not row.spec.limits.pids),
            is_untried=self._is_untried(service, task),
            awaited=self._awaited(service, task),
            ready=ready_request(self._view, service, task) if service else None,
            confirm_after_ns=self._confirmation_time(service, task),
            hostname=lasting_hostname(self._view, service, task) if service else "",
            new_folders=self._new_folders(service, task),
            unpin_command=command_to_leave_build(self._view, service, row.spec) if service and row else "",
            mirrored_volumes=mirrored_volumes(self._view, task),
            checks_host=checks_host,
            checks_program=checks_program,
            stops_before=tuple(f"{service.stack}_{name}" for name in service.settings.stops_before) if service else (),
            predecessor=predecessor_of(self._view, task),
            copies_from=copy_source_of(self._view, task),
            **copied_settings(self._view, service),
        )

    def _confirmation_time(self, service: Service | None, task: Task) -> Duration:
        """Return the period that the node must confirm. It stays as it was once the task runs."""
        if (sent := self._sent.get(task.id)) is not None and self._view.status_of(task.id).state >= TaskState.RUNNING:
            return sent.assignment.confirm_after_ns
        return confirmation_time(self._view, service, task) if service is not None else Duration(0)

    def _awaited(self, service: Service | None, task: Task) -> AwaitedPorts | None:
        """Return the ports that a task waits for. They stay as they were once it runs, so that nothing is sent in vain."""
        if (sent := self._sent.get(task.id)) is not None and self._view.status_of(task.id).state >= TaskState.RUNNING:
            return sent.assignment.awaited
        return awaited_ports(self._view, service, task) if service is not None else None

    def _start_checks(self, service: Service | None, task: Task) -> tuple[bool, bool]:
        """Decide once whether a node checks its host, and the program, before the task's predecessor is stopped."""
        if (sent := self._sent.get(task.id)) is not None:
            return sent.assignment.checks_host, sent.assignment.checks_program
        old = self._view.tasks.get(task.replaces)
        if service is None or old is None or not is_live(old):
            return False, False
        return True, not is_proven(self._view, service, task)

    def _new_folders(self, service: Service | None, task: Task) -> tuple[str, ...]:
        """Decide once which folders a task may create, so that the first report of one sends nothing."""
        if (sent := self._sent.get(task.id)) is not None:
            return sent.assignment.new_folders
        return creatable_folders(self._view, service, task) if service is not None else ()

    def _is_untried(self, service: Service | None, task: Task) -> bool:
        """Decide once whether a task's image is untried, so that the end of a release sends nothing."""
        if (sent := self._sent.get(task.id)) is not None:
            return sent.assignment.is_untried
        return service is not None and has_untried_image(self._view, service, task)

    def _runs_image(self, task: Task) -> bool:
        service, row = self._view.services.get(task.service_id), self._view.specs.get(task.spec)
        return service is not None and row is not None and chosen_executor(service, row.spec) == CONTAINER

    def _allocated_ports(self, service: Service, task: Task) -> tuple[Port, ...]:
        """Return the host ports that the cluster chose for the service's ports that have no published port number. Return none
        for a start-first replacement task, which could not bind them while the old task runs.
        """
        endpoint, row = self._view.endpoints.get(service.id), self._view.specs.get(task.spec)
        if endpoint is None or row is None or all(port.published for port in row.spec.ports):
            return ()
        starts_first = task_starts_first(task, service, self._view.rollouts.get(service.id))
        if task.is_canary or (task.replaces and starts_first):
            return ()
        unnumbered = {(port.protocol, port.target) for port in row.spec.ports if not port.published}
        return tuple(port for port in endpoint.ports if port.published and (port.protocol, port.target) in unnumbered)

    def _file_pieces(self, names: Sequence[str]) -> list[tuple[FileContent, ...]]:
        """Load the configs and secrets with these digests, and group them into pieces that each fit one message to the agent.
        There is always at least one piece, possibly empty.
        """
        pieces: list[tuple[FileContent, ...]] = []
        piece: list[FileContent] = []
        size = 0
        for name in names:
            blob = self._view.blobs.get(name)
            data = None if blob is None else self._open(blob)
            if blob is None or data is None:
                continue  # the task keeps waiting, and its status shows why
            if piece and size + len(data) > FILE_BYTES_PER_MESSAGE:
                pieces.append(tuple(piece))
                piece, size = [], 0
            piece.append(FileContent(digest=blob.digest, data=data, secret=blob.sealed))
            size += len(data)
        return [*pieces, tuple(piece)]

    def _open(self, blob: Blob) -> bytes | None:
        """Return the plaintext of a stored config or secret, or None if decryption fails. The failure must not end the node's
        session.
        """
        if not blob.sealed:
            return blob.data
        try:
            return self._open_blob(blob.data, blob.digest)
        except StackdError as error:
            log.error("failed to unseal secret: digest=%s error=%s", blob.digest, error)
            return None


_UNKNOWN = TaskStatus(id=TaskId(""), state=TaskState.NEW, at=Instant(0))


def _allowed(service: Service, task: Task) -> tuple[str, ...]:
    """Return the host resources and privileges, such as bind mounts, that the task is permitted to use. During an update, a
    task with an earlier spec keeps the permissions that were granted with that spec.
    """
    return (earlier_version(service, task) or service).allowed


def _with_status(assignment: Assignment, status: TaskStatus) -> Assignment:
    return msgspec.structs.replace(assignment, status=status)


def _spec_content(row: SpecRow) -> SpecContent:
    return SpecContent(digest=SpecDigest(row.digest), spec=row.spec)


def _is_finished(task: Task, status: TaskStatus) -> bool:
    """Return True if the task has ended or is being stopped, and so needs no files or networks."""
    return is_terminal(status.state) or task.desired > TaskState.COMPLETE


def _files(row: SpecRow) -> frozenset[BlobDigest]:
    """Return the digests of the configs and secrets that a task needs."""
    container = row.spec.container
    return frozenset(ref.digest for ref in (*container.configs, *container.secrets))


def _networks(row: SpecRow) -> frozenset[str]:
    """Return the networks that a task needs, excluding Docker's predefined networks."""
    return frozenset(attachment.network for attachment in row.spec.networks) - PREDEFINED
