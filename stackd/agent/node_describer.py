"""Collects the node status that heartbeats carry: its description, its health and its warnings."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Mapping

import msgspec

from stackd.agent.disk_usage import is_worth_reporting, measure_disks
from stackd.agent.executor.base import Executor
from stackd.agent.host_monitor import HostMonitor
from stackd.agent.ingress import IngressNode
from stackd.agent.mirrors.support import describe_support
from stackd.agent.node_health import NodeHealth
from stackd.agent.routing_mesh import RoutingMeshNode
from stackd.agent.tasks.state_store import TaskStateStore
from stackd.api.agent.images import COLLECTS_IMAGES_FEATURE
from stackd.api.agent.layers import KEEPS_LAYERS_FEATURE, LOOKS_ON_REQUEST_FEATURE
from stackd.api.agent.mirrors import MIRRORS_FEATURE
from stackd.api.agent.usage_history import KEEPS_HISTORY_FEATURE
from stackd.api.agent.volumes import BACKUP_FEATURE
from stackd.backup.programs import is_installed
from stackd.base import previous_release
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.drbd.host import Host
from stackd.engine.state.nodes.features import CHECKS_COMMANDS_FEATURE, SPEC_FEATURES
from stackd.engine.state.values import HOST_SHUTDOWN, NodeCondition, NodeDescription
from stackd.engine.state.values.disks import DiskConsumer, DiskUsage
from stackd.engine.state.values.layers import LayerReport

log = logging.getLogger(__name__)

HEALTHY_PROBE_SECONDS = 3.0
"""Interval between health probes while the node is healthy."""
UNHEALTHY_PROBE_SECONDS = 1.0
"""Interval between health probes while the node is unhealthy."""


class NodeDescriber:
    """Holds the latest description, health condition and warnings of this node."""

    def __init__(
        self,
        node_id: NodeId,
        executor: Executor,
        store: TaskStateStore,
        mesh: RoutingMeshNode,
        ingress: IngressNode,
        *,
        has_backup_cache: bool,
        data_path_address: Callable[[], str] = str,
        monitor: HostMonitor | None = None,
        mirror_host: Host | None = None,
        boot: str = "",
    ) -> None:
        self.description = NodeDescription(hostname=node_id, boot=boot)
        self.warning = ""
        """The current warnings of the executor, the routing mesh and the ingress proxy, joined by semicolons."""
        self.is_stale = True
        """True if the description must be refreshed before the next heartbeat."""
        self.is_host_stopping = False
        self._node_id = node_id
        self._executor = executor
        self._store = store
        self._mesh = mesh
        self._ingress = ingress
        self._data_path_address = data_path_address
        self._has_backup_cache = has_backup_cache
        self._monitor = monitor
        self._mirror_host = mirror_host
        self._health = NodeHealth()
        self.disks: tuple[DiskUsage, ...] = ()
        self.layers: tuple[LayerReport, ...] = ()
        self.unmarked_volumes: tuple[str, ...] | None = ()
        self._largest: Mapping[str, DiskConsumer] = {}

    @property
    def condition(self) -> NodeCondition | None:
        """Return the condition that prevents this node from running tasks, or None if the node is healthy."""
        return HOST_SHUTDOWN if self.is_host_stopping else self._health.condition

    def disk_percent(self) -> float:
        """Return the usage of this node's fullest disk."""
        return max((disk.fullest_percent for disk in self.disks), default=0.0)

    def set_largest_consumers(self, largest: Mapping[str, DiskConsumer]) -> None:
        """Report what takes the most space, by the path of each disk that is filling up."""
        self._largest, self.is_stale = largest, True

    async def refresh(self) -> NodeDescription | None:
        """Collect the node's platform, resources, features and warnings again, and return the description if it has changed.

        If the Docker Engine doesn't respond, the previous description is kept.
        """
        self.warning = "; ".join(
            filter(None, (await self._executor.orphan_warning(), self._mesh.warning, self._ingress.warning))
        )
        is_proxy_down = self._ingress.is_down
        await self._mesh.retry()
        try:
            description = await self._executor.describe()
        except StackdError as error:
            self.is_stale = True
            log.info("failed to describe the host: node=%s error=%s", self._node_id, error)
            return None
        self.is_stale = False
        features = [*description.features, *SPEC_FEATURES.values(), *previous_release.NODE_FEATURES]
        features.append(KEEPS_HISTORY_FEATURE)
        if self._has_backup_cache and is_installed():
            features.append(BACKUP_FEATURE)
        if self._executor.storage is not None:
            features += (KEEPS_LAYERS_FEATURE, LOOKS_ON_REQUEST_FEATURE)
        if self._executor.images.collector is not None:
            features.append(COLLECTS_IMAGES_FEATURE)
        features.append(CHECKS_COMMANDS_FEATURE)
        mirror_support = None
        if self._mirror_host is not None:
            features.append(MIRRORS_FEATURE)
            mirror_support = describe_support(self._mirror_host, self.description.mirror_support)
        description = msgspec.structs.replace(
            description,
            features=tuple(features),
            disks=tuple(msgspec.structs.replace(one, largest=self._largest.get(one.path)) for one in self.disks),
            layers=self.layers,
            unmarked_volumes=self.unmarked_volumes,
            mirror_support=mirror_support,
            boot=self.description.boot,
            is_proxy_down=is_proxy_down,
            data_path_address=self._data_path_address(),
        )
        description = self._ingress.add_features(self._mesh.add_features(description))
        if self._monitor is not None:
            description = self._monitor.add_results(description)
        if description == self.description:
            return None
        self.description = description
        return description

    async def probe_health(self) -> None:
        """Check that the executor works and that the data directory is writable, update `condition`, and measure the disks."""
        condition = await self._executor.check_health()
        if condition is None:
            try:
                self._store.check()
            except OSError as exc:
                condition = NodeCondition(reason=f"data directory is not writable ({exc.strerror})")
        self._health.record_probe(condition, asyncio.get_running_loop().time())
        if is_worth_reporting(self.disks, disks := measure_disks(self._executor.data_directories)):
            self.disks, self.is_stale = disks, True

    async def monitor_health(self, on_change: Callable[[], None]) -> None:
        """Probe the node's health until cancelled, and call `on_change` whenever `condition` changes."""
        while True:
            before = self.condition
            await asyncio.sleep(HEALTHY_PROBE_SECONDS if before is None else UNHEALTHY_PROBE_SECONDS)
            await self.probe_health()
            if self.condition != before:
                log.info("node health changed: node=%s condition=%s", self._node_id, self.condition)
                on_change()
