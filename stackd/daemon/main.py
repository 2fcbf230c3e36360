"""The daemon process. It locks the data directory, runs the node as a manager or worker, and serves the API on a Unix socket
until it is stopped.

The API is available as soon as the node has started, even if it is in no cluster or is waiting for its unlock key. A fatal
error ends the process, but tasks keep running.
"""

from __future__ import annotations

import asyncio
import gc
import logging
import os
import pwd
import re
import resource
import shlex
import signal
import socket
import sys
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import TYPE_CHECKING

from stackd import __version__
from stackd.api.cluster import CLUSTER_METHODS
from stackd.api.content import CONTENT_METHODS
from stackd.api.control.methods import METHODS
from stackd.api.control.service import DOWN, DownRequest
from stackd.api.local_images import IMAGE_METHODS
from stackd.api.node import NODE_METHODS, StopTasksProgress
from stackd.api.rpc.method import AnyMethod, Caller, Empty
from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.api.transport.addresses import ManagerAddress
from stackd.api.transport.paths import socket_path
from stackd.api.transport.server import serve_unix
from stackd.base.errors import Refused, StackdError
from stackd.base.ids import NodeId
from stackd.daemon.allocator import trim_heap_when_idle, use_one_arena
from stackd.daemon.executors import PROCESS
from stackd.daemon.heap import HeapFreezer
from stackd.daemon.listeners.no_dashboard import NoDashboard
from stackd.daemon.local_api.host_shutdown import HostShutdownHandlers
from stackd.daemon.local_api.images import ImageHandlers
from stackd.daemon.local_api.local_tasks import LocalTaskHandlers
from stackd.daemon.local_api.node import NodeHandlers
from stackd.daemon.options import Observer, UpOptions
from stackd.daemon.packages import replaceable_packages
from stackd.daemon.roles.manager_code import is_manager
from stackd.daemon.roles.supervisor import Supervisor, reason_of
from stackd.daemon.state.data_dir import DataDir, NodeMode
from stackd.daemon.systemd_watchdog import feed_watchdog
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.images.logins import RegistryLogin
from stackd.raft.directory import DirectoryLock
from stackd.util import oom_score, pinned_code
from stackd.util.imports import import_in_thread

if TYPE_CHECKING:
    from stackd.daemon.listeners.dashboard import DashboardListener
    from stackd.daemon.metrics import Metrics

log = logging.getLogger(__name__)

METRICS_PORT = 9323
"""The port that the Docker Engine conventionally uses for metrics."""


STARTUP_FINDINGS_LIMIT = 3
"""Maximum number of host warnings shown at the first start, so that a new user isn't overwhelmed."""


class Node:
    """A running node. `stop()` ends `serve()`; tasks keep running."""

    def __init__(self, options: UpOptions) -> None:
        self._options = options
        self._stopping = asyncio.Event()
        self._metrics = _new_metrics() if options.metrics_address else None
        self.supervisor = Supervisor(options, DataDir(options.data_dir), self.stop, self._metrics)
        self._is_new = self.supervisor.data_dir.saved_identity is None

    async def stop(self) -> None:
        """Stop the node, leaving its tasks running."""
        self.stop_soon()

    def stop_soon(self) -> None:
        """Stop the node from a signal handler, leaving its tasks running."""
        self._stopping.set()

    @asynccontextmanager
    async def running(self) -> AsyncIterator[None]:
        """Run the node for the duration of the block, without serving the API on its Unix socket. The block starts once the
        node is up as a manager or worker, or is waiting to be unlocked or to join a cluster. Raises StackdError.
        """
        if self.supervisor.data_dir.mode is NodeMode.IDLE and not self._options.waits:
            self.supervisor.create_cluster()
        self._check_source()
        try:
            async with asyncio.TaskGroup() as group:
                feeding = group.create_task(feed_watchdog(os.environ, self.supervisor.data_dir.has_autolock), name="watchdog")
                group.create_task(self.supervisor.run(), name="supervisor")
                await self.supervisor.wait_past(0)
                yield
                feeding.cancel()
                self.supervisor.stop()
        except ExceptionGroup as errors:
            if (error := reason_of(errors)) is None:
                raise
            raise error from errors

    def _check_source(self) -> None:
        """Raise StackdError unless this node can deploy from the git repository or directory given on the command line."""
        if self._options.git is None and self._options.source_dir is None:
            return
        from stackd.daemon.roles.initial_source import source_from_options  # a manager's code

        if source_from_options(self._options, NodeId("")) is not None and self.supervisor.data_dir.mode is NodeMode.WORKER:
            raise Refused(
                "daemon.source.worker",
                "this node is a worker, and only managers sync sources",
                hint="specify the source on a manager",
            )

    async def serve(self, observer: Observer | None) -> None:
        """Serve clients until the node is stopped."""
        supervisor = self.supervisor
        path = socket_path(self._options.data_dir)
        called = self._metrics.called if self._metrics is not None else None

        def login_for(image: str) -> RegistryLogin | None:
            """Return the registry login for an image. A manager has all logins, and a worker only those that its tasks need."""
            if is_manager(supervisor.role):
                return supervisor.role.manager.login_for(image)
            return supervisor.runtime.executor.images.logins.find(image) if supervisor.runtime.executor is not None else None

        dashboard = self._new_dashboard()
        images = ImageHandlers(
            supervisor.data_dir,
            login_for,
            lambda: supervisor.runtime.executor.images.collector if supervisor.runtime.executor else None,
            lambda: supervisor.runtime.agent,
        )
        own = RpcRouter(
            handlers_of(
                NodeHandlers(supervisor), HostShutdownHandlers(supervisor), LocalTaskHandlers(supervisor), images, dashboard
            ),
            called=called,
        )
        own_methods = (*NODE_METHODS, *IMAGE_METHODS)

        def calls_for(method: AnyMethod) -> RpcRouter:
            return own if method in own_methods else supervisor.role.calls

        methods = (*METHODS, *CLUSTER_METHODS, *CONTENT_METHODS, *own_methods)
        local = serve_unix(path, methods, calls_for, local_caller)
        docker = self._serving_docker(own)
        async with self._serving_metrics(), self._serving_hooks(), local, docker, dashboard.serving():
            if observer is not None:
                known = supervisor.data_dir.saved_identity
                observer.ready(path, known.executor if known is not None else "")
            reporting = asyncio.create_task(self._report_host_problems(observer), name="complaints")
            trimming = asyncio.create_task(trim_heap_when_idle(), name="heap")
            await self._stopping.wait()
            reporting.cancel()
            trimming.cancel()
            if supervisor.runtime.agent is not None:
                await supervisor.runtime.agent.announce_stop()

    def _new_dashboard(self) -> DashboardListener | NoDashboard:
        if not self._options.page_address:
            return NoDashboard()
        from stackd.daemon.listeners.dashboard import build_dashboard_listener

        return build_dashboard_listener(self.supervisor, self._options.page_address, self._options.page_url)

    async def _report_host_problems(self, observer: Observer | None) -> None:
        """Report host problems at the node's first start. After that, `stackd doctor` reports them."""
        if observer is None or not self._is_new:
            return
        await import_in_thread("stackd.daemon.doctor.checks", "stackd.daemon.doctor.probes")
        from stackd.daemon.doctor.checks import format_finding, run_checks, startup_findings
        from stackd.daemon.doctor.probes import probe_host

        options = self._options
        address = None if options.executor == PROCESS else options.docker_host
        facts = await asyncio.to_thread(probe_host, options.data_dir, docker_address=address, daemon_version=__version__)
        for finding in startup_findings(run_checks(facts))[:STARTUP_FINDINGS_LIMIT]:
            observer.note(format_finding(finding))

    @asynccontextmanager
    async def _serving_metrics(self) -> AsyncIterator[None]:
        """Serve Prometheus metrics, if enabled, for the duration of the block. Raises StackdError."""
        metrics, address = self._metrics, self._options.metrics_address
        if metrics is None:
            yield
            return
        from stackd.daemon.listeners.prometheus import scrape, serve_metrics

        listen_address = ManagerAddress.parse(address if ":" in address else f"{address}:{METRICS_PORT}")
        async with serve_metrics(listen_address.host, listen_address.port, lambda: scrape(metrics, self.supervisor)):
            yield

    @asynccontextmanager
    async def _serving_docker(self, own: RpcRouter) -> AsyncIterator[None]:
        """Serve the Docker-compatible API for the duration of the block. Raises StackdError."""
        from stackd.daemon.listeners.docker import serving_docker

        async with serving_docker(self.supervisor, self._options, local_caller(os.geteuid()), own):
            yield

    @asynccontextmanager
    async def _serving_hooks(self) -> AsyncIterator[None]:
        """Serve webhooks, if enabled, for the duration of the block. Raises StackdError."""
        options = self._options
        if not options.hooks_address:
            yield
            return
        from stackd.daemon.listeners.webhooks import serve_hooks

        listen_address = ManagerAddress.parse(options.hooks_address)
        role, pair = lambda: self.supervisor.current_role, (options.hooks_certificate, options.hooks_key)
        async with serve_hooks(listen_address.host, listen_address.port, role, *pair):
            yield


def _new_metrics() -> Metrics:
    from stackd.daemon.metrics import Metrics  # the import takes 0.2 s, and most daemons don't need it

    return Metrics()


def local_caller(uid: int) -> Caller:
    """Return the identity under which calls on this node's Unix socket are recorded, such as `local-user:root@node3`. The host
    name distinguishes users with the same name on other nodes.
    """
    try:
        name = pwd.getpwuid(uid).pw_name
    except KeyError:
        name = str(uid)
    return Caller(principal=Principal(kind=PrincipalKind.LOCAL_USER, name=f"{name}@{socket.gethostname()}"))


def _command_to_add(directory: Path, data_dir: Path) -> str:
    """Return the command that makes a directory a source of the running daemon, whichever context is selected."""
    path = os.path.abspath(directory)
    name = "-".join(re.findall("[A-Za-z0-9]+", os.path.basename(path)))[:63] or "stacks"
    return shlex.join(("stackd", "source", "add", name, "--dir", path, "--host", f"unix://{socket_path(data_dir.absolute())}"))


@asynccontextmanager
async def _node(options: UpOptions) -> AsyncIterator[Node]:
    """Lock the data directory and run a node for the duration of the block."""
    try:
        lock = DirectoryLock.acquire(options.data_dir)
    except StackdError as error:
        if error.code == "raft.directory.in_use" and options.source_dir is not None:
            command = _command_to_add(options.source_dir, options.data_dir)
            error.hint = f"if that is a manager, run `{command}` to deploy the directory; otherwise {error.hint}"
        raise
    try:
        node = Node(options)
        async with node.running():
            yield node
    finally:
        lock.release()


async def _run(options: UpOptions, observer: Observer | None) -> int:
    async with _node(options) as node:
        loop = asyncio.get_running_loop()
        for number in (signal.SIGINT, signal.SIGTERM):
            loop.add_signal_handler(number, node.stop_soon)
        await node.serve(observer)
    return 0


async def _run_down(options: UpOptions, observer: Observer | None) -> int:
    async with _node(options) as node:
        calls = node.supervisor.role.calls
        async for progress in calls.stream(DOWN, DownRequest(remove=True), local_caller(os.geteuid())):
            if observer is not None and not progress.done:
                observer.note(f"tasks left: {progress.remaining} {progress.message}".rstrip())
    return 0


async def _run_stop_tasks(options: UpOptions) -> list[StopTasksProgress]:
    async with _node(options) as node:
        return [one async for one in HostShutdownHandlers(node.supervisor).stop_tasks(Empty(), local_caller(os.geteuid()))]


def run_node(options: UpOptions, observer: Observer | None) -> int:
    """Run a node in the foreground until it is stopped. This is the implementation of `stackd.daemon.run_up`."""
    _set_up_process(options)
    pinned_code.pin(replaceable_packages())
    return asyncio.run(_run(options, observer))


def run_node_down(options: UpOptions, observer: Observer | None) -> int:
    """Remove all tasks and stacks of a node whose daemon isn't running. This is the implementation of
    `stackd.daemon.run_down`.
    """
    _set_up_process(options)
    return asyncio.run(_run_down(options, observer))


def stop_node_tasks(options: UpOptions) -> list[StopTasksProgress]:
    """Stop the tasks of a node whose daemon isn't running. This is the implementation of `stackd.daemon.run_stop_tasks`."""
    _set_up_process(options)
    return asyncio.run(_run_stop_tasks(options))


SWITCH_SECONDS = 0.0005
"""The interpreter's thread switch interval. The Raft log thread needs the GIL often and briefly. With the default of 5 ms, a
busy event loop makes a write ten times slower; with this value, four times.
"""

GC_ALLOCATIONS = 20_000
"""Number of new objects after which the garbage collector runs. With the default of 700, the temporary objects of one pass over
a large state reach the oldest generation, and cause collections of the whole state.
"""


def _set_up_process(options: UpOptions) -> None:
    use_one_arena()
    oom_score.protect(os.getpid())
    sys.setswitchinterval(SWITCH_SECONDS)
    gc.set_threshold(GC_ALLOCATIONS)
    gc.callbacks.append(HeapFreezer())
    _, hard_limit = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(
        resource.RLIMIT_NOFILE, (hard_limit, hard_limit)
    )  # each agent uses a descriptor; the default limit is 1024
    logging.basicConfig(
        level=options.log_level.upper(),
        format="%(asctime)s level=%(levelname)s logger=%(name)s %(message)s",
    )
    logging.getLogger("watchdog").setLevel(logging.CRITICAL)  # watchdog logs the normal end of a watch as an error
