"""Runs the HTTP reverse proxy (ingress) on this node, whether its tasks use Docker or not.

The manager decides whether this node is an ingress node. Until it has, nothing changes, and a proxy from a previous daemon
keeps running.
"""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Sequence, Set
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import msgspec

from stackd.agent.daemon_socket import DaemonSockets
from stackd.agent.entry_health.process import direct_checker
from stackd.agent.executor.base import NetworkBackend
from stackd.agent.executor.network import proxy_namespace
from stackd.agent.executor.network.listeners import describe_port_holder
from stackd.api.agent.messages import CLUSTER_NETWORKS_FEATURE
from stackd.api.agent.networks import INGRESS_ERROR_PREFIX, INGRESS_FEATURE
from stackd.api.agent.requests import KEEPS_REQUESTS_FEATURE, KeptRequestsReport
from stackd.base.ids import TaskId
from stackd.engine.state.values import Attachment, NodeDescription
from stackd.ingress.desired_state import NO_INGRESS, HealthPlan, NodeIngress
from stackd.ingress.hung_sessions import Peer
from stackd.ingress.reconciler import IngressReconciler
from stackd.ingress.requests.keeper import RequestKeeper
from stackd.ingress.requests.records import RequestFilter
from stackd.ingress.traffic import Counts, TrafficReport
from stackd.net.kernel import namespaces, sock_diag


class IngressNode:
    """Manages this node's HTTP reverse proxy (ingress), which reaches tasks over the overlay networks in `networks`.

    `report_now` is called when there are new counts of server errors or of a canary's responses, which must reach the manager
    before the next heartbeat, and when `is_down` changes. The health path fails while the file `exclusion` exists.
    """

    def __init__(
        self,
        networks: NetworkBackend,
        access_log: Path | None = None,
        report_now: Callable[[], None] = lambda: None,
        sockets: DaemonSockets | None = None,
        exclusion: Path | None = None,
        kept_requests: Path | None = None,
    ) -> None:
        self._requests_folder = kept_requests
        self._requests: RequestKeeper | None = None
        self._search_turn = asyncio.Lock()
        self._report_now = report_now
        self._host = _ProxyHost(networks, sockets, exclusion)
        self._access_log = access_log or Path(os.devnull)
        self._proxy: IngressReconciler | None = None

    async def open(self) -> None:
        """Start looking after the kept requests. They also expire on a node that is no entry node any more."""
        if self._requests_folder is not None:
            self._requests = await asyncio.to_thread(RequestKeeper, self._requests_folder)

    async def find_requests(self, wanted: RequestFilter) -> KeptRequestsReport:
        if self._requests is None:
            return KeptRequestsReport()
        try:
            async with self._search_turn:  # searches must not take all threads
                return KeptRequestsReport(found=await asyncio.to_thread(self._requests.search, wanted))
        except OSError as error:
            return KeptRequestsReport(error=f"it cannot read its files: {error.strerror}")

    @property
    def warning(self) -> str:
        """Return a warning if this node's ingress proxy can't serve requests, else ""."""
        warning = self._proxy.warning if self._proxy is not None else ""
        return f"{INGRESS_ERROR_PREFIX}: {warning}" if warning else ""

    @property
    def is_down(self) -> bool:
        return self._proxy is not None and self._proxy.is_down

    @property
    def desired(self) -> NodeIngress:
        return self._proxy.desired if self._proxy is not None else NO_INGRESS

    def latency_seconds(self, quantile: float) -> float:
        """Return the given quantile of the time that recent route changes took to go live, in seconds."""
        return self._proxy.apply_seconds(quantile) if self._proxy is not None else 0.0

    def take_traffic(self) -> TrafficReport | None:
        """Return the counts of the HTTP requests that the ingress proxy has answered since the previous call, or None if there
        are none.
        """
        return self._proxy.traffic.take() if self._proxy is not None else None

    def take_route_counts(self) -> dict[str, Counts]:
        """Return the counts of each route since the previous call, for the node's history."""
        return self._proxy.traffic.take_for_history() if self._proxy is not None else {}

    def add_features(self, description: NodeDescription) -> NodeDescription:
        """Add the ingress feature to the node description if the node supports overlay networks, which the proxy needs."""
        if CLUSTER_NETWORKS_FEATURE not in description.features:
            return description
        return msgspec.structs.replace(description, features=(*description.features, INGRESS_FEATURE, KEEPS_REQUESTS_FEATURE))

    def apply(self, message: NodeIngress) -> None:
        """Pass the manager's HTTP routes and TLS certificates to this node's ingress proxy. The first call starts supervising
        the proxy.
        """
        if self._proxy is None:
            report = partial(asyncio.get_running_loop().call_soon_threadsafe, self._report_now)
            self._proxy = IngressReconciler(self._host, self._access_log, report, self._requests)
            self._proxy.open()
        self._proxy.submit(message)

    async def wait_applied(self) -> None:
        """Wait until the ingress proxy has applied every route and certificate update received so far."""
        if self._proxy is not None:
            await asyncio.wrap_future(self._proxy.barrier())

    async def remove(self) -> None:
        """Stop the ingress proxy and remove its state. Used when the node leaves its cluster."""
        proxy = self._proxy or IngressReconciler(self._host)
        await asyncio.to_thread(proxy.remove)
        if self._requests is not None:
            await asyncio.to_thread(self._requests.clear)

    async def close(self) -> None:
        """Stop supervising the ingress proxy process, and leave it running."""
        if self._proxy is not None:
            await asyncio.to_thread(self._proxy.close)
        if self._requests is not None:
            await asyncio.to_thread(self._requests.close)
        self._host.serve_sockets(NO_INGRESS)


class _ProxyHost:
    """The network namespace and port operations that the supervisor of the ingress proxy needs from this host."""

    def __init__(self, networks: NetworkBackend, sockets: DaemonSockets | None, exclusion: Path | None) -> None:
        self._networks = networks
        self._sockets = sockets
        self._exclusion = exclusion

    def connect(self, attachments: Sequence[Attachment]) -> Path | None:
        return self._networks.connect_proxy(attachments)

    def remove(self, folder: Path) -> None:
        proxy_namespace.remove_proxy_dir(folder)

    def inside(self, namespace: Path, function: Callable[[], Any]) -> Any:
        def run() -> Any:
            with suppress(OSError):  # the proxy closes connections first, and would run out of ports in TIME_WAIT
                Path("/proc/sys/net/ipv4/tcp_tw_reuse").write_text("1")
            return function()

        return namespaces.inside(str(namespace), run)

    def remove_orphans(self, end: Callable[[Path], None]) -> None:
        for folder in proxy_namespace.orphans():
            end(folder)
            proxy_namespace.remove_proxy_dir(folder)

    def serve_sockets(self, desired: NodeIngress) -> None:
        if self._sockets is not None:
            self._sockets.follow(desired)

    def check_health(self, folder: Path, plan: HealthPlan | None) -> None:
        direct_checker(folder, plan, self._exclusion)

    def tasks_on_networks(self) -> set[TaskId] | None:
        return self._networks.tasks_on_networks()

    def connections(self, namespace: Path) -> list[sock_diag.Connection]:
        return sock_diag.connections(str(namespace))

    def abort_connections(self, namespace: Path, peer: Peer, ports: Set[int]) -> None:
        sock_diag.abort_connections(str(namespace), peer, ports)

    def port_owner(self, port: int) -> str:
        return describe_port_holder("tcp", port)
