"""The scheduler's data types: node information, task requirements, and the resources reusable from a replaced task.

A `NodeInfo` is temporary and never stored. The caller builds it from the state, and each placed task is subtracted from its
free resources, so that later tasks see what earlier ones reserved.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field

import msgspec

from stackd.base.ids import NodeId
from stackd.base.levels import required_level
from stackd.engine.state.indexes.ledger import Listener, listeners
from stackd.engine.state.indexes.resources import NOTHING, Generic, beyond, claim, minus, returned, still_offered
from stackd.engine.state.model import Node, Service
from stackd.engine.state.nodes.features import SPEC_FEATURES
from stackd.engine.state.services.executor_choice import chosen_executor
from stackd.engine.state.status import NodeStatus
from stackd.spec.stack import MountType, PublishMode, Resources, TaskSpec
from stackd.spec.syntax.mounts import LOCAL_DRIVER
from stackd.spec.templating import uses_task_port


class ReusableResources(msgspec.Struct, frozen=True):
    """Resources and ports held by a task being replaced, which only its replacement may reuse.

    This applies only to stop-first replacements; with start-first, both tasks need capacity. `counted` is True if the old task
    is included in the node's `tasks_total` and `tasks_of_service`.
    """

    node_id: NodeId
    resources: Resources = NOTHING
    ports: frozenset[Listener] = frozenset()
    counted: bool = True


@dataclass(frozen=True, slots=True)
class TaskRequirements:
    """The requirements that a node must meet to run the tasks of one spec.

    `shared_ports` are the ports that replicas may share on nodes that support it. `plugins` holds names such as "volume:nfs".
    `platform` is (os, architecture), with "" for any. A `max_per_node` of 0 means no limit.
    """

    reservations: Resources = NOTHING
    ports: frozenset[Listener] = frozenset()
    shared_ports: frozenset[Listener] = frozenset()
    maps_ports: bool = False
    uses_assigned_port: bool = False
    constraints: tuple[str, ...] = ()
    executor: str = ""
    plugins: tuple[str, ...] = ()
    platform: tuple[str, str] = ("", "")
    max_per_node: int = 0
    cluster_volumes: bool = False
    avoids: frozenset[NodeId] = frozenset()
    newer_settings: str = ""
    """The feature of nodes that know all fields of the spec, or "" if all do."""

    @classmethod
    def of(
        cls,
        spec: TaskSpec,
        network_drivers: Iterable[str] = (),
        avoids: frozenset[NodeId] = frozenset(),
        service: Service | None = None,
    ) -> TaskRequirements:
        """Build the scheduling requirements of a task spec.

        `network_drivers` are the drivers of its networks. `avoids` are the nodes that it must not run on because they store
        outdated data under the name of one of its volumes. `service` supplies the executor if the spec leaves it open.
        """
        executor = spec.executor if service is None else chosen_executor(service, spec)
        return cls(
            reservations=spec.reservations,
            ports=listeners(spec),
            shared_ports=shared_listeners(spec),
            maps_ports=any(port.published != port.target for port in spec.ports),
            uses_assigned_port=uses_task_port(spec),
            constraints=spec.placement.constraints,
            executor=executor,
            plugins=_plugins(spec, network_drivers),
            platform=_platform(spec.container.platform),
            max_per_node=spec.placement.max_per_node,
            cluster_volumes=any(mount.type is MountType.CLUSTER for mount in spec.container.mounts),
            avoids=avoids,
            newer_settings=SPEC_FEATURES.get(required_level(spec).level, ""),
        )


BindAddresses = Mapping[Listener, frozenset[str]]


def shared_addresses(spec: TaskSpec) -> BindAddresses:
    """Return the spec's ingress-mode published ports with the host addresses that each binds to. Nodes that support it
    load-balance such a port across the service's tasks.
    """
    found: dict[Listener, frozenset[str]] = {}
    for port in spec.ports:
        if port.published and port.mode is PublishMode.INGRESS:
            listener = port.protocol, port.published
            found[listener] = found.get(listener, frozenset()) | {port.host_ip}
    return found


def shared_listeners(spec: TaskSpec) -> frozenset[Listener]:
    """Return the spec's ingress-mode ports, which replicas on one node may share."""
    return frozenset(shared_addresses(spec))


def _plugins(spec: TaskSpec, network_drivers: Iterable[str]) -> tuple[str, ...]:
    """Return the drivers that a node needs for a spec, prefixed with `volume:`, `network:` or `log:` (semantics 12.3)."""
    words = {f"network:{driver}" for driver in network_drivers}
    for mount in spec.container.mounts:
        if mount.type is MountType.VOLUME and mount.driver not in ("", LOCAL_DRIVER):
            words.add(f"volume:{mount.driver}")
    if spec.log is not None and spec.log.name not in ("", "none"):
        words.add(f"log:{spec.log.name}")
    return tuple(sorted(words))


def _platform(text: str) -> tuple[str, str]:
    """Parse `os[/arch[/variant]]` into the operating system and architecture."""
    system, _, rest = text.partition("/")
    return system.lower(), rest.partition("/")[0].lower()


@dataclass(slots=True)
class NodeInfo:
    """The scheduler's working data about one node while it places a group of identical tasks.

    - `available`: the node's resources minus all reservations; negative if the node has shrunk.
    - `tasks_total`, `tasks_of_service`: its active tasks, in total and of the group's service; used for ranking.
    - `recent_failures`: failures of the group's spec on the node in the last five minutes.
    - `slots_of_service`: tasks of the service, including those about to be replaced; used for limits.
    - `stopping`: tasks that are stopping but still hold resources.
    - `shared_ports`: used ports that only tasks of the group's service hold and can share.
    """

    node: Node
    status: NodeStatus
    available: Resources = NOTHING
    used_ports: set[Listener] = field(default_factory=set)
    tasks_total: int = 0
    tasks_of_service: int = 0
    recent_failures: int = 0
    slots_of_service: int = 0
    stopping: int = 0
    shared_ports: set[Listener] = field(default_factory=set)

    @property
    def id(self) -> NodeId:
        return self.node.id

    def freed(self, reusable: ReusableResources) -> NodeInfo:
        """Return a copy of this node's scheduling data in which the resources and ports of a task being replaced are free, to
        check whether its replacement fits.
        """
        return NodeInfo(
            node=self.node,
            status=self.status,
            available=returned(self.available, self._inheritable(reusable)),
            used_ports=self.used_ports - reusable.ports,
            shared_ports=self.shared_ports,
            tasks_total=self.tasks_total,
            tasks_of_service=self.tasks_of_service,
            recent_failures=self.recent_failures,
            slots_of_service=self.slots_of_service - reusable.counted,
        )

    def charge(self, requirements: TaskRequirements, reusable: ReusableResources | None = None) -> Generic:
        """Reserve resources on this node for one more task, reusing those of the task that it replaces. Return the generic
        resources, such as GPUs, assigned to the new task.
        """
        given: Generic = ()
        if requirements.reservations != NOTHING:
            held = self._inheritable(reusable) if reusable is not None else NOTHING
            taken = requirements.reservations
            if taken.generic:
                given = claim(returned(self.available, held).generic, taken.generic)
                taken = msgspec.structs.replace(taken, generic=given)
            self.available = minus(self.available, beyond(taken, held))
        self.shared_ports |= requirements.shared_ports
        self.used_ports |= requirements.ports
        self.tasks_total += 1
        self.tasks_of_service += 1
        self.slots_of_service += not (reusable is not None and reusable.counted)
        return given

    def _inheritable(self, reusable: ReusableResources) -> Resources:
        return still_offered(self.status.description.resources, reusable.resources)

    def exclude_replaced_task(self) -> None:
        """Remove a task that is about to be replaced from the node's task counts."""
        self.tasks_total -= 1
        self.tasks_of_service -= 1
