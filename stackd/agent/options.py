"""The optional parts of an agent. The daemon supplies all of them, and the simulator none."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import NamedTuple

from stackd.agent.daemon_socket import DaemonSockets
from stackd.agent.host_monitor import HostMonitor
from stackd.agent.offline.mode import OfflineSettings
from stackd.agent.routing_mesh import RoutingMeshNode
from stackd.agent.tasks.mounted_files import MountedFiles
from stackd.agent.usage.history import NodeHistory
from stackd.api.agent.messages import (
    Goodbye,
    NodeConfig,
)
from stackd.engine.state.values import NodeCertificate


class MembershipHooks(NamedTuple):
    """The agent's link to the node's membership in a cluster. A single node needs none of it."""

    certificate: Callable[[], NodeCertificate | None] = lambda: None
    """Returns the node's current certificate."""
    data_path_address: Callable[[], str] = str
    on_config: Callable[[NodeConfig], None] = lambda _config: None
    on_goodbye: Callable[[Goodbye], None] = lambda _goodbye: None
    """Receives the message with which a manager ends a session."""


class HostOptions(NamedTuple):
    """The parts of an agent that need a real host."""

    files: MountedFiles | None = None
    """Provides the files that stacks from git mount."""
    mesh: RoutingMeshNode | None = None
    cache: Path | None = None
    """The cache directory of restic. Without it, the node can't make backups."""
    monitor: HostMonitor | None = None
    """Watches the host's firewall and the paths to other nodes."""
    access_log: Path | None = None
    kept_requests: Path | None = None
    """The directory that keeps the failed and slow requests of the node's proxy."""
    log_archive: Path | None = None
    """The directory that keeps the logs of removed tasks."""
    history: NodeHistory | None = None
    contents: Path | None = None
    """The directory with the archives of pushed images, which is measured on a filling disk."""
    offline: OfflineSettings | None = None
    """With this and `monitor`, the node looks after its tasks while it has no leader."""
    proxy_sockets: DaemonSockets | None = None
    data_dir: Path | None = None
    """The daemon's own directory, which no backup of a host folder may touch."""
    exclusion: Path | None = None
    """The file that exists while the node is a manager from before a recovery. Its health path fails then."""
    builds: Path | None = None
    """The directory for the files of builds."""


NO_MEMBERSHIP = MembershipHooks()
NO_HOST_OPTIONS = HostOptions()
