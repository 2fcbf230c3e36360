"""The supervisor, which runs the role that the node's data directory and certificate specify.

The supervisor doesn't choose roles. A command (`local_api/node.py`), a renewed certificate or an ended role changes the data
directory, and the supervisor reads the next role from there, so a restart at any point resumes correctly. The agent belongs to
no role (`runtime.py`), so role changes don't affect tasks.
"""

from __future__ import annotations

import asyncio
import logging
import os
import random
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from typing import TYPE_CHECKING

import msgspec

from stackd import __version__
from stackd.api.agent.messages import FromAgent, FromManager
from stackd.api.control.service import VersionResponse
from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.api.rpc.stream import Stream
from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.daemon.clock import SystemClock
from stackd.daemon.executors import (
    import_executor,
)
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.base import (
    ALONE,
    EXCLUDED,
    IDLE,
    IS_LOCKED,
    LOCKED,
    NO_CLUSTER,
    NOT_A_MANAGER,
    NonManagerHandlers,
    Role,
    WaitingRole,
    excluded_error,
)
from stackd.daemon.roles.listen_addresses import (
    Addresses,
    is_local_address,
    remember_local_address,
    update_addresses,
)
from stackd.daemon.roles.manager_code import is_manager, load_manager_code
from stackd.daemon.roles.runtime import NodeRuntime
from stackd.daemon.roles.worker import WorkerRole
from stackd.daemon.state.data_dir import DataDir, NodeMode
from stackd.daemon.state.identity import new_identity
from stackd.engine.state.values import Role as NodeRole
from stackd.manager.core.watermark import Watermark
from stackd.security.keyring import NodeKeys
from stackd.util import runtime_versions
from stackd.util.build_commit import build_commit

if TYPE_CHECKING:
    from stackd.daemon.metrics import Metrics

log = logging.getLogger(__name__)

_LOCKED = ("security.key.locked", "security.key.wrong_unlock_key")


class Supervisor:
    """Runs the node's roles (idle, locked, worker or manager) one after another, from `run` until `stop`."""

    def __init__(
        self, options: UpOptions, data_dir: DataDir, stop: Callable[[], Awaitable[None]], metrics: Metrics | None = None
    ) -> None:
        """Create the supervisor. `stop` is called when a client asks to stop the daemon."""
        self.options = options
        self.data_dir = data_dir
        self.clock = SystemClock()
        self.entropy = random.SystemRandom()
        self.unlock_key = ""
        """The manager's unlock key, if known. It is kept so that role changes don't require entering it again."""
        self.current_role: Role | None = None
        """The current role, or None during a role change."""
        self._stop_daemon = stop
        self._metrics = metrics
        self._changes = Watermark()
        self._switch_requested = asyncio.Event()
        self._stopping = False
        self.is_leaving = False
        self._between_roles: Callable[[], None] | None = None
        self.runtime = NodeRuntime(options, data_dir, self.clock, self.entropy, self)
        self._failure: StackdError | None = None
        """The error that ended the loop which runs the node as a manager or worker, or None while that loop is running."""

    # Interface for commands and the local API

    @property
    def role(self) -> Role:
        """Return the current role. Raises Unavailable during a role change."""
        if self.current_role is None:
            raise Unavailable("daemon.changing", "this node is changing its role", hint="try again in a moment")
        return self.current_role

    @property
    def changes(self) -> int:
        """Return the number of times that this daemon has entered a role, such as worker or manager. Callers use it to wait for
        the next change.
        """
        return self._changes.index

    async def wait_past(self, changes: int) -> None:
        """Wait until the daemon has entered a role, such as worker or manager, more than `changes` times. Raises StackdError if
        the daemon stops or fails first.
        """
        await self._changes.wait_past(changes)
        self.check()

    def check(self) -> None:
        """Raise a StackdError with the reason if the daemon has stopped or failed, so that callers don't keep waiting for it to
        become a manager or worker.
        """
        if self._failure is not None:
            raise self._failure.with_traceback(None)

    def switch_role(self) -> None:
        """Switch the node to the role (such as worker or manager) that its data directory now specifies."""
        self._switch_requested.set()

    def run_between_roles(self, action: Callable[[], None]) -> None:
        """Call `action` at the next role switch, while no role uses the Raft log. It must not raise."""
        self._between_roles = action

    def leave_cluster(self) -> None:
        """Leave the cluster, removing all tasks and cluster data from this host."""
        self.is_leaving = True
        self._switch_requested.set()

    def stop(self) -> None:
        """Stop the node, leaving its tasks running."""
        self._stopping = True
        self._switch_requested.set()

    def create_cluster(self, data_path_port: int = 0) -> None:
        """Initialize the data directory as a single-node cluster. Propagates errors from creating the keys and the log."""
        identity = self.runtime.with_executor(self.data_dir.saved_identity or new_identity(self.entropy, ""))
        self.data_dir.save(msgspec.structs.replace(identity, data_path_port=data_path_port))
        self.data_dir.open_log(self.data_dir.open_keys())

    # The role loop

    async def run(self) -> None:
        """Run the node as a manager, as a worker or outside any cluster, following its role changes, until it is stopped.
        Raises an ExceptionGroup if a role fails to start or continue, and StackdError if the command line has unusable
        addresses.
        """
        self._apply_address_options()
        try:
            await self._run_roles()
        except ExceptionGroup as errors:
            self._end(
                reason_of(errors)
                or Unavailable("daemon.broken", "the daemon stopped because of an internal error", hint="see the daemon's log")
            )
            raise
        self._end(_stopping())

    def _end(self, why: StackdError) -> None:
        """Record why the daemon has stopped running the node, and wake all callers that are waiting for it to become a manager
        or worker.
        """
        self._failure = why
        self.current_role = None
        self._changes.advance(self._changes.index + 1)

    async def _run_roles(self) -> None:
        """Run the node's current role (idle, locked, worker or manager), then each following one, until the daemon stops."""
        async with asyncio.TaskGroup() as group:
            while not self._stopping:
                self._switch_requested.clear()
                if self.is_leaving:
                    await self.runtime.remove_cluster_data()
                    self.is_leaving = False
                if action := self._between_roles:
                    self._between_roles = None
                    await asyncio.to_thread(action)
                async with self._next_role() as role:
                    self.runtime.start_background_tasks(group)
                    self.current_role = role
                    await self._wait_until_ready(role)
                    self._changes.advance(self._changes.index + 1)
                    if role.state == IDLE:
                        group.create_task(
                            asyncio.to_thread(import_executor, self.options, self.data_dir.saved_identity), name="import"
                        )
                    over = await self._wait_for_role_end(role)
                    self.current_role = None
                if isinstance(role, WorkerRole) or is_manager(role):
                    self.unlock_key = role.unlock_key
                if is_manager(role) and role.excluded_by:
                    self.data_dir.exclude(role.excluded_by)
                elif over and is_manager(role):
                    self.data_dir.remove_manager_state()
            await self.runtime.close()

    def _apply_address_options(self) -> None:
        """Save the listen, advertise and manager addresses from the command line, if the node is in a cluster. A manager later
        reports a changed advertise address to the leader (`advertise.py`).

        Raises Refused("daemon.address.gone") if a manager's listen address is no longer on this host, or errors from resolving
        the addresses.
        """
        identity = self.data_dir.saved_identity
        if identity is None or not identity.advertise:
            return
        former = Addresses(ManagerAddress.parse(identity.listen), ManagerAddress.parse(identity.advertise))
        now = update_addresses(former, self.options.listen, self.options.advertise)
        managers = tuple(dict.fromkeys((*self.runtime.configured_managers(), *identity.managers)))
        self.data_dir.save(
            msgspec.structs.replace(identity, listen=str(now.listen), advertise=str(now.advertise), managers=managers)
        )
        if self.data_dir.mode is not NodeMode.MANAGER:
            return
        if not is_local_address(now.listen.host):
            hint = (
                "if the address has changed, run `stackd daemon --advertise-addr ADDRESS`, and add --manager-addr "
                "ADDRESS for each other manager that has also moved"
            )
            raise Refused("daemon.address.gone", f"this host no longer has the address {now.listen.host}", hint=hint)
        if not is_local_address(now.advertise.host):
            log.warning(
                "the advertise address is not on this host: advertised=%s; change it with --advertise-addr", now.advertise
            )

    @asynccontextmanager
    async def _next_role(self) -> AsyncIterator[Role]:
        """Run the node in the role (idle, locked, worker or manager) that its data directory specifies, inside the `with`
        block.
        """
        data_dir = self.data_dir
        if data_dir.mode is NodeMode.MANAGER and self._is_demoted():
            data_dir.remove_manager_state()
        match data_dir.mode:
            case NodeMode.IDLE:
                yield WaitingRole(IDLE, NO_CLUSTER, self._non_manager_router(NO_CLUSTER))
            case NodeMode.WORKER:
                data_dir.save(self.runtime.with_executor(data_dir.identity))
                calls = self._non_manager_router(NOT_A_MANAGER, data_dir.identity.node_id)
                yield WorkerRole(data_dir, self.runtime.ensure_membership().manager_client, calls)
            case NodeMode.MANAGER if data_dir.excluded_by:
                data_dir.save(self.runtime.with_executor(data_dir.identity))
                why = excluded_error(data_dir.identity.node_id, data_dir.excluded_by)
                calls = self._non_manager_router(why, data_dir.identity.node_id)
                yield WaitingRole(EXCLUDED, why, calls, self.runtime.ensure_membership().manager_client)
            case NodeMode.ALONE | NodeMode.MANAGER:
                data_dir.save(self.runtime.with_executor(data_dir.identity))
                if (keys := self._keys()) is None:
                    calls = self._non_manager_router(IS_LOCKED, data_dir.identity.node_id)
                    yield WaitingRole(
                        LOCKED,
                        IS_LOCKED,
                        calls,
                        self.runtime.ensure_membership().manager_client if data_dir.credentials else None,
                    )
                    return
                async with self._run_manager(keys) as role:
                    yield role

    @asynccontextmanager
    async def _run_manager(self, keys: NodeKeys) -> AsyncIterator[Role]:
        await load_manager_code()
        from stackd.daemon.roles.control_factory import ControlFactory
        from stackd.daemon.roles.manager import ManagerNetwork, run_manager

        network = None
        if self.data_dir.credentials is not None:
            remember_local_address(self.data_dir)
            identity, membership = self.data_dir.identity, self.runtime.ensure_membership()
            address, advertised = ManagerAddress.parse(identity.listen), ManagerAddress.parse(identity.advertise)
            network = ManagerNetwork(membership.credentials, membership.manager_client, address, advertised)
        controls = ControlFactory(self.options, self.runtime.wait_idle, self._stop_daemon, self._metrics)
        async with run_manager(
            self.data_dir, keys, network, self.clock, controls, self.runtime.contents, self.runtime.history
        ) as role:
            yield role

    def _non_manager_router(self, why: Refused, node_id: str = "") -> RpcRouter:
        """Build the router of a node that isn't a manager, which rejects cluster calls with `why`."""
        version = VersionResponse(
            version=__version__,
            commit=build_commit(),
            data_dir=str(self.options.data_dir),
            pid=os.getpid(),
            node_id=node_id,
            python=runtime_versions.PYTHON,
            openssl=runtime_versions.OPENSSL,
        )
        called = self._metrics.called if self._metrics is not None else None
        return RpcRouter(handlers_of(NonManagerHandlers(why, version, self._stop_daemon)), otherwise=why, called=called)

    def _is_demoted(self) -> bool:
        credentials = self.data_dir.credentials
        return credentials is not None and credentials.presented.node.role is NodeRole.WORKER

    def _keys(self) -> NodeKeys | None:
        """Open the manager's keys, or return None if the unlock key is missing or wrong. Propagates other errors."""
        try:
            return self.data_dir.open_keys(self.unlock_key)
        except StackdError as error:
            if error.code not in _LOCKED:
                raise
            return None

    async def _wait_until_ready(self, role: Role) -> None:
        """Wait until a single-node cluster has registered its own node, because no task can be scheduled before that."""
        if role.state == ALONE and is_manager(role):
            await role.wait_registered()

    async def _wait_for_role_end(self, role: Role) -> bool:
        """Wait until the node should change its role. Return True if the current role ended by itself, as on a promotion or
        demotion.
        """
        turned, over = asyncio.ensure_future(self._switch_requested.wait()), asyncio.ensure_future(role.wait_ended())
        try:
            await asyncio.wait((turned, over), return_when=asyncio.FIRST_COMPLETED)
            if not over.done():
                return False
            over.result()
            return True
        finally:
            turned.cancel()
            over.cancel()

    # Interface for the runtime

    async def connect(self) -> Stream[FromManager, FromAgent]:
        """Open the agent's stream to the leader through the current role. Raises Unavailable between roles and at the end."""
        if self._stopping or self.is_leaving:
            raise _stopping()
        return await self.role.connect()

    def on_certificate_renewed(self) -> None:
        """Change the role if a renewed certificate promotes or demotes the node."""
        if isinstance(self.current_role, WorkerRole):
            self.current_role.certificate_renewed()
        has_log_to_remove = is_manager(self.current_role) or bool(self.data_dir.excluded_by)
        if has_log_to_remove and self._is_demoted():
            self._switch_requested.set()


def reason_of(errors: ExceptionGroup[Exception]) -> StackdError | None:
    """Return the first StackdError in an exception group, or None if it contains an unexpected exception, whose traceback must
    be kept.
    """
    ours, bugs = errors.split(StackdError)
    if ours is None or bugs is not None:
        return None
    first: Exception = ours
    while isinstance(first, ExceptionGroup):
        first = first.exceptions[0]
    return first if isinstance(first, StackdError) else None


def _stopping() -> Unavailable:
    return Unavailable("daemon.stopping", "the daemon is stopping")
