"""Serves the dashboard for a simulated cluster. The engine, views and HTTP server are real; the test controls the nodes."""

from __future__ import annotations

import asyncio
import threading
import time
from collections.abc import AsyncIterator, Callable, Sequence
from contextlib import contextmanager
from typing import Any

from stackd import __version__
from stackd.api.control.build_logs import BUILD_LOGS, READ_BUILD_LOG, BuildLogLineView, BuildLogList, BuildLogPage, BuildLogView
from stackd.api.control.logs import LOGS, LogsRequest
from stackd.api.control.plans import PLAN_NODE_LOSS, PLAN_SOURCE
from stackd.api.control.releases import RELEASES, ReleaseList
from stackd.api.control.requests import REQUESTS, FoundRequests, RequestSearch
from stackd.api.control.revisions import DIFF
from stackd.api.control.service import HISTORY, SCALE, WHO, Revisions, ScaleRequest
from stackd.api.control.sources import APPROVE_SOURCE
from stackd.api.control.stats import HOST_STATS, HostStatsList
from stackd.api.control.urls import URLS
from stackd.api.control.usage_history import USAGE_HISTORY, UsageHistory, UsageHistoryRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import RpcRouter, handlers_of, handles
from stackd.api.views import CallerView, LogLineView, PlanView, ServiceView, rfc3339
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.base.time import SECOND, Instant
from stackd.engine.admit.inputs import ScaleService
from stackd.engine.state.store import Changes
from stackd.engine.state.values import UserRole
from stackd.http.server import serve_tcp
from stackd.manager import views
from stackd.manager.control.applications import ApplicationHandlers
from stackd.manager.control.dashboard import DashboardHandlers
from stackd.manager.control.excerpts import mask_on_request
from stackd.manager.control.services import ServiceHandlers
from stackd.manager.control.why import WhyHandlers
from stackd.manager.core.faults import FaultLog
from stackd.manager.core.ingress_activity import IngressActivity
from stackd.manager.core.lookup import find_node
from stackd.manager.core.watermark import Watermark
from stackd.manager.deploy.plan_failures import node_loss
from stackd.manager.deploy.revisions import RevisionHandlers
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.releases.history import release_views
from stackd.manager.views.releases.revisions import history
from stackd.web.server import LOOPBACK, DashboardApp
from stackd.web.sessions import DashboardAddress, SessionStore
from tests.support.builders.engine import TEST_USER, ToyCluster
from tests.support.fakes.control_server import local

SESSION_SECONDS = 3600.0


def a_recent_cluster(nodes: int) -> ToyCluster:
    """Build a simulated cluster whose clock starts ten minutes ago, so that relative times look realistic."""
    cluster = ToyCluster(nodes=0, checked=False)
    cluster.now = Instant(time.time_ns() - 600 * SECOND)
    for number in range(1, nodes + 1):
        cluster.join(number)
    return cluster


class DashboardServer:
    """Serves a simulated cluster's dashboard from a separate thread. `lines` are the log lines of its tasks."""

    def __init__(self, cluster: ToyCluster, role: UserRole = UserRole.ADMIN, lines: Sequence[str] = ()) -> None:
        self.cluster = cluster
        self.faults = FaultLog(strict=True)
        self.ingress_activity = IngressActivity()
        self.applied = Watermark(cluster.store.index)
        self._listener: Callable[[Changes], None] = lambda _changes: None
        self.port = 0
        self.plan: Any = PlanView(base_version=1, changes=False, services=(), prune=())
        """The plan of any commit."""
        self.usage: Callable[[UsageHistoryRequest], UsageHistory] = _no_usage
        self.requests: Callable[[RequestSearch], FoundRequests] = lambda _search: FoundRequests()
        self.hosts = ()
        self.approvals: list[Any] = []
        self.build_logs: dict[BuildLogView, list[str]] = {}
        self.followed_logs = 0
        self.log_requests: list[LogsRequest] = []
        self.failure: StackdError | None = None
        """What each new call raises, as in an outage."""
        self.host = LOOPBACK
        """The name in the dashboard's address."""
        self._role = role
        self._lines = lines
        self._ready = threading.Event()
        self._stop: asyncio.Event | None = None
        self._loop: asyncio.AbstractEventLoop | None = None
        self._thread: threading.Thread | None = None
        place = DashboardAddress(origins=lambda: (f"http://{self.host}:{self.port}",), sign_in_hint="ask the test")
        self._signin = SessionStore(place, time.monotonic)

    # The parts of the manager's writer interface that watchers use.

    is_leader = True

    @property
    def view(self) -> Any:
        return self.cluster.view

    @property
    def now(self) -> Instant:
        return self.cluster.now

    def listen(self, listener: Callable[[Changes], None]) -> None:
        self._listener = listener

    def _announce(self) -> None:
        """Notify the dashboard's change listener of the cluster state changes applied since the last call."""
        for changes in self.cluster.history:
            if changes.index > self.applied.index:
                self._listener(changes)
        self.applied.advance(self.cluster.store.index)

    def _status(self, troubles: views.Troubles | None = None) -> Any:
        return views.status_view(
            self.view, leader="host1", version=__version__, looks={}, troubles=troubles, activity=self.ingress_activity
        )

    @handles(WHO)
    async def who(self, request: Empty, caller: Caller) -> CallerView:
        return CallerView(name="ann", role=self._role.value)

    @handles(LOGS)
    async def logs(self, request: LogsRequest, caller: Caller) -> AsyncIterator[tuple[LogLineView, ...]]:
        self.log_requests.append(request)
        at = "2026-05-01T12:00:00.000Z"
        yield tuple(
            LogLineView(at=at, task=f"{request.name}.1", node="host1", stream="stderr", line=line) for line in self._lines
        )
        self.followed_logs += 1
        try:
            await asyncio.Event().wait()
        finally:
            self.followed_logs -= 1

    @handles(HISTORY)
    async def history(self, request, caller):
        return Revisions(items=history(self.view, request.source, passed=request.passed))

    @handles(DIFF)
    async def diff(self, request, caller):
        return await RevisionHandlers(self, None, None).diff(request, caller)

    @handles(BUILD_LOGS)
    async def find_build_logs(self, request, caller):
        return BuildLogList(items=tuple(log for log in self.build_logs if log.commit == request.commit))

    @handles(READ_BUILD_LOG)
    async def read_build_log(self, request, caller):
        (log,) = (log for log in self.build_logs if log.id == request.id)
        lines = tuple(BuildLogLineView(at=None, line=line) for line in self.build_logs[log][request.first_line :])
        return BuildLogPage(lines=lines, next_line=request.first_line + len(lines), is_complete=log.state != "building")

    @handles(RELEASES)
    async def releases(self, request, caller):
        return ReleaseList(items=release_views(self.view, request.stack))

    @handles(URLS)
    async def urls(self, request, caller):
        return await ServiceHandlers(self, None, None).urls(request, caller)

    @handles(USAGE_HISTORY)
    async def usage_history(self, request, caller):
        return self.usage(request)

    @handles(REQUESTS)
    async def find_requests(self, request, caller):
        return self.requests(request)

    @handles(HOST_STATS)
    async def host_stats(self, request, caller):
        return HostStatsList(items=self.hosts)

    @handles(SCALE)
    async def scale(self, request: ScaleRequest, caller: Caller) -> ServiceView:
        if not self._role.allows(UserRole.DEPLOYER):
            raise StackdError("api.access.denied", "ann has the role viewer, and Scale needs deployer")
        self.cluster.submit(ScaleService(name=request.name, replicas=request.replicas, principal=TEST_USER, override=True))
        self._announce()
        return views.service_view(self.view, self.cluster.service(request.name))

    @handles(PLAN_NODE_LOSS)
    async def plan_node_loss(self, request, caller):
        return node_loss(self.cluster.store.fork(), find_node(self.view, request.node).id, drain=request.drain)

    @handles(PLAN_SOURCE)
    async def plan_source(self, request, caller):
        return self.plan

    @handles(APPROVE_SOURCE)
    async def approve_source(self, request, caller):
        self.approvals.append(request)
        raise StackdError("plan.stale", "the plan is stale")

    # Test controls.

    def start(self) -> None:
        self.applied = Watermark(self.cluster.store.index)  # a Watermark is bound to the first event loop that waits on it
        self._ready.clear()
        self._thread = threading.Thread(target=lambda: asyncio.run(self._run()))
        self._thread.start()
        assert self._ready.wait(10)

    def stop(self) -> None:
        assert self._loop is not None
        assert self._stop is not None
        assert self._thread is not None
        self._loop.call_soon_threadsafe(self._stop.set)
        self._thread.join(10)
        assert not self._thread.is_alive()

    async def _run(self) -> None:
        self._loop, self._stop = asyncio.get_running_loop(), asyncio.Event()
        pictures = DashboardHandlers(self, NodeId("node1"), self._status, _open_blob)  # type: ignore[arg-type]  # only needs a view
        applications = ApplicationHandlers(lambda: self.view, lambda: ContainedViews(self.view, self.faults))
        handlers = handlers_of(self, pictures, applications, WhyHandlers(lambda: ContainedViews(self.view, self.faults)))
        calls = RpcRouter(handlers | mask_on_request(handlers, lambda: self.view, _open_blob))
        self._client = _DirectClient(calls, self)
        async with serve_tcp(LOOPBACK, self.port, DashboardApp(self._signin)) as self.port:
            self._ready.set()
            await self._stop.wait()

    def link(self) -> str:
        return self._signin.invite(self._client, SESSION_SECONDS)

    def apply_change(self, change: Callable[[ToyCluster], object]) -> None:
        """Apply a change to the cluster on the server's event loop, so that no request sees it half done."""
        assert self._loop is not None

        async def happen() -> None:
            change(self.cluster)
            self._announce()

        asyncio.run_coroutine_threadsafe(happen(), self._loop).result(60)


def _no_usage(request: UsageHistoryRequest) -> UsageHistory:
    until = request.until or Instant(time.time_ns())
    return UsageHistory(since=rfc3339(request.since) or "", until=rfc3339(until) or "", step_seconds=60)


def _open_blob(sealed: bytes, _digest: str) -> bytes:
    return sealed


class _DirectClient:
    """A cluster client that calls the handlers directly, as the local root user."""

    def __init__(self, calls: RpcRouter, server: DashboardServer) -> None:
        self._calls = calls
        self._server = server

    async def call(self, method: Any, request: Any) -> Any:
        if self._server.failure is not None:
            raise self._server.failure
        return await self._calls.call(method, request, local(0))

    def stream(self, method: Any, request: Any) -> Any:
        if self._server.failure is not None:
            raise self._server.failure
        return self._calls.stream(method, request, local(0))


@contextmanager
def running_dashboard(cluster: ToyCluster, **fields: Any):  # type: ignore[no-untyped-def]  # yields the server
    server = DashboardServer(cluster, **fields)
    server.start()
    try:
        yield server
    finally:
        server.stop()
