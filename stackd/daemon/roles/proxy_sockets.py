"""Connects the requests that an entry node's proxy passes to its daemon with their handlers."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path

from stackd.agent.daemon_socket import DaemonSocket, DaemonSockets
from stackd.api.control.sources import REPORT_PUSH, ReportPushRequest
from stackd.daemon.roles.dashboard_relay import DashboardRelay, ManagerChannels
from stackd.daemon.roles.webhook_handler import WEBHOOK_LIMITS, WebhookHandler
from stackd.engine.state.values.sources import WEBHOOK_PATH
from stackd.http.routes import Route, Routes
from stackd.http.server import Limits
from stackd.ingress.haproxy_config import DASHBOARD_SOCKET, WEBHOOK_SOCKET

_DASHBOARD_LIMITS = Limits(connections=512, idle_seconds=60.0)
"""Each request in progress holds a connection to a manager, so visitors must not be able to use those up."""


def create_sockets(folder: Path, channels: ManagerChannels, hook_secret: Callable[[str], str]) -> DaemonSockets:
    """Return the sockets for the proxy in `folder`. The dashboard's listens at once if an earlier daemon's did."""
    dashboard = DaemonSocket(folder, DASHBOARD_SOCKET, DashboardRelay(channels), _DASHBOARD_LIMITS)
    dashboard.resume()
    hooks = WebhookHandler(hook_secret, lambda source: channels.call(REPORT_PUSH, ReportPushRequest(source=source)))
    routes = Routes(Route("POST", WEBHOOK_PATH + "{name}", hooks.handle))
    return DaemonSockets(dashboard, DaemonSocket(folder, WEBHOOK_SOCKET, routes, WEBHOOK_LIMITS))
