"""Generates random services, stacks and edits for the simulator's workload.

It covers nearly every setting that affects the engine's decisions. `make_runnable` removes settings that can't converge.
"""

from __future__ import annotations

import random
from collections.abc import Callable, Sequence
from typing import Any

import msgspec

from stackd.base.time import seconds
from stackd.spec.stack import (
    Dependency,
    DependencyCondition,
    FailureAction,
    GenericResource,
    LogDriver,
    Mount,
    MountType,
    NetworkAttachment,
    NetworkSpec,
    Placement,
    Pool,
    Resources,
    RestartCondition,
    ServiceMode,
    ServiceSpec,
    StackSpec,
    TaskSpec,
    UpdateOrder,
    WhenLost,
)
from stackd.spec.stack.canary import CanarySettings
from tests.support.simulator.host import CAPACITY
from tests.support.simulator.node import SimulatedNode
from tests.support.simulator.stacks import a_service, a_stack

GOOD_IMAGES = ("img:v1", "img:v2", "img:v3", "img:starts-in-3s", "img:pulls-in-10s", "img:stops-in-8s")
BAD_IMAGES = ("img:missing", "img:fails-at-start", "img:exits-1-after-2s", "img:exits-0-after-4s")
BAD_SHARE = 0.25
LAST_IMAGE = "img:last"

GOOD_RUNS = ("img:exits-0-after-2s", "img:exits-0-after-5s")
BAD_RUNS = ("img:missing", "img:exits-1-after-2s", "img:fails-at-start")
LAST_RUN = "img:exits-0-after-1s"
"""The fake image that jobs get at the end of a simulation run, so that the cluster can converge. It exits successfully, as a
job must.
"""

CONSTRAINTS = ("node.labels.disk == ssd", "node.labels.disk != ssd", "engine.labels.zone == a")
IMPOSSIBLE = "node.labels.disk == tape"
"""A constraint that no node satisfies. The loader accepts it, because a matching node could join later."""

JOBS = (ServiceMode.REPLICATED_JOB, ServiceMode.GLOBAL_JOB)
MODES = (ServiceMode.REPLICATED,) * 8 + (ServiceMode.GLOBAL,) * 2 + JOBS

RARE_REQUIREMENTS: tuple[dict[str, Any], ...] = (
    {"executor": "docker"},
    {"log": LogDriver(name="syslog")},
    {"platform": "linux/arm64"},
    {"mounts": (Mount(type=MountType.CLUSTER, target="/data", source="data"),)},
)
"""Task requirements that few nodes, or none, can meet."""

VOLUME_SHARE = 0.25
"""Fraction of replicated services that have a local volume, about the same as in real clusters."""

SUBNET = "10.9.{}.0/24"

FENCED_SHARE = 0.5
"""Fraction of generated stop-first services whose replicas must never run on two nodes at once. Start-first services are
excluded, because their tasks overlap on purpose.
"""

_RESTARTS = (RestartCondition.ANY,) * 6 + (RestartCondition.ON_FAILURE,) * 3 + (RestartCondition.NONE,)
_CONDITIONS_OF_SERVICES = (DependencyCondition.STARTED, DependencyCondition.HEALTHY)

REPLICAS_MAX = 4


def diversify_nodes(nodes: Sequence[SimulatedNode]) -> None:
    """Give the simulated nodes different disk labels, zones and capabilities, so that placement rules have an effect.

    On every second node, tasks can share a published port. The last node can't map published ports to container ports.
    """
    for number, node in enumerate(nodes):
        shares = ("ports-shared",) if number % 2 else ()
        node.labels = (("disk", "ssd" if number % 2 else "hdd"),)
        node.host.description = msgspec.structs.replace(
            node.host.description,
            engine_labels=(("zone", "ab"[number // 2 % 2]),),
            features=("log:json-file",) if node is nodes[-1] else ("ports-map", *shares, "log:json-file", "log:syslog"),
            resources=msgspec.structs.replace(CAPACITY, generic=(GenericResource(kind="gpu", names=("a", "b")),)),
        )


class SpecGenerator:
    """Generates random services for a cluster of `nodes` nodes. With `canaries`, most of them have a canary."""

    def __init__(self, rng: random.Random, nodes: int, *, canaries: bool = False) -> None:
        self._canaries = canaries
        self._rng = rng
        self._nodes = nodes
        self._ports = 30_000

    def stack(self, name: str) -> StackSpec:
        """Return a random stack, which may have a network, and a service with a config and a secret."""
        services = [self.service(f"s{n}") for n in range(self._rng.randint(1, 2))]
        if self._rng.random() < 0.3:
            services[-1] = self._dependent(services[-1], services[0])
        networks: tuple[NetworkSpec, ...] = ()
        if self._rng.random() < 0.3:
            networks = (NetworkSpec(name=f"{name}_net", pools=(Pool(subnet=SUBNET.format(len(name) + ord(name[0]))),)),)
            services = [_with_task(one, networks=(NetworkAttachment(network=f"{name}_net"),)) for one in services]
        stack = self._with_contents(name, services) if self._rng.random() < 0.3 else a_stack(name, *services)
        return msgspec.structs.replace(stack, networks=networks)

    def _with_contents(self, name: str, services: Sequence[ServiceSpec]) -> StackSpec:
        config, secret = (f"{kind} {self._rng.randint(1, 3)}".encode() for kind in ("config", "secret"))
        key, conf = f"{name}_key", f"{name}_conf"
        service = a_service("configured", self.image(), config=config, config_name=conf, secret=key)
        return a_stack(name, *services, service, config=config, config_name=conf, secrets={key: secret})

    def _dependent(self, service: ServiceSpec, other: ServiceSpec) -> ServiceSpec:
        """Return `service` with a `depends_on` entry for `other`."""
        if service.name == other.name:
            return service
        is_job = other.settings.mode in JOBS
        condition = DependencyCondition.COMPLETED if is_job else self._rng.choice(_CONDITIONS_OF_SERVICES)
        return _with_settings(service, depends_on=(Dependency(service=other.name, condition=condition),))

    def service(self, name: str) -> ServiceSpec:
        rng = self._rng
        mode = rng.choice(MODES)
        has_port = mode is ServiceMode.REPLICATED and rng.random() < 0.15
        service = a_service(
            name,
            self.image(mode),
            replicas=self.replicas(),
            mode=mode,
            parallelism=rng.randint(0, 3),
            delay_seconds=rng.choice([0.0, 0.0, 2.0]),
            order=rng.choice(list(UpdateOrder)),
            failure_action=rng.choice(list(FailureAction)),
            max_failure_ratio=rng.choice([0.0, 0.0, 0.3, 1.0]),
            monitor_seconds=rng.choice([0.0, 1.0, 5.0]),
            restart=rng.choice(_RESTARTS),
            restart_seconds=rng.choice([0.0, 1.0, 5.0]),
            max_attempts=rng.choice([0, 0, 0, 2]),
            port=self._port() if has_port else 0,
            placement=Placement() if has_port else self.placement(),
            reservations=self.reservations(),
        )
        service = _with_settings(service, drain_start_first=rng.random() < 0.1, max_concurrent=rng.randint(0, 2))
        if self._canaries and mode not in JOBS and rng.random() < 0.7:
            canary = CanarySettings(tasks=rng.randint(1, 3), time_ns=seconds(rng.choice([1.0, 4.0])), waits=rng.random() < 0.2)
            return _with_settings(service, canary=canary)
        fenced = FENCED_SHARE if service.settings.update.order is UpdateOrder.STOP_FIRST else 0.0
        service = _with_task(service, fence=rng.random() < fenced)
        if mode is ServiceMode.REPLICATED and rng.random() < VOLUME_SHARE:
            return self._with_data(service)
        return self._maybe_with_requirement(service)

    def _with_data(self, service: ServiceSpec) -> ServiceSpec:
        """Return the service with a volume that is either its own or shared with other services."""
        volume = Mount(type=MountType.VOLUME, target="/data", source=self._rng.choice(["shared", f"of_{service.name}"]))
        container = msgspec.structs.replace(service.task.container, mounts=(volume,))
        lost = self._rng.choice((WhenLost.WAIT, WhenLost.WAIT, WhenLost.EMPTY))
        return _with_settings(_with_task(service, container=container), when_lost=lost)

    def _maybe_with_requirement(self, service: ServiceSpec) -> ServiceSpec:
        """Return the service, occasionally with a requirement that few nodes meet."""
        if self._rng.random() > 0.1:
            return service
        demand = self._rng.choice(RARE_REQUIREMENTS)
        of_container = {key: value for key, value in demand.items() if key in ("platform", "mounts")}
        of_task = {key: value for key, value in demand.items() if key not in of_container}
        container = msgspec.structs.replace(service.task.container, **of_container)
        return _with_task(service, container=container, **of_task)

    def edited(self, service: ServiceSpec) -> ServiceSpec:
        """Return the service with one random setting changed."""
        edits: tuple[Callable[[ServiceSpec], ServiceSpec], ...] = (
            lambda one: with_image(one, self.image(one.settings.mode)),
            lambda one: with_image(one, self.image(one.settings.mode)),
            self._maybe_with_requirement,
            lambda one: _with_task(one, placement=self.placement()),
            lambda one: _with_task(one, reservations=self.reservations()),
            lambda one: _with_settings(one, update=self.service("").settings.update),
            lambda one: _with_settings(one, replicas=self.replicas()),
        )
        return self._rng.choice(edits)(service)

    def image(self, mode: ServiceMode = ServiceMode.REPLICATED) -> str:
        is_bad = self._rng.random() < BAD_SHARE
        if mode in JOBS:
            return self._rng.choice(BAD_RUNS if is_bad else GOOD_RUNS)
        return self._rng.choice(BAD_IMAGES if is_bad else GOOD_IMAGES)

    def replicas(self) -> int:
        return self._rng.randint(0, REPLICAS_MAX)

    def placement(self) -> Placement:
        rng = self._rng
        constraint = IMPOSSIBLE if rng.random() < 0.1 else rng.choice(CONSTRAINTS)
        return Placement(
            constraints=(constraint,) if rng.random() < 0.25 else (),
            spread=("engine.labels.zone",) if rng.random() < 0.2 else (),
            max_per_node=rng.choice([0, 0, 0, 1, 2]),
        )

    def reservations(self) -> Resources:
        """Return random resource reservations: none, small, or nearly a whole node."""
        cpus, gpus = self._rng.choice([(0, 0), (0, 0), (0, 0), (1, 0), (7, 0), (0, 1)])
        generic = (GenericResource(kind="gpu", amount=gpus),) if gpus else ()
        return Resources(nano_cpus=cpus * 1_000_000_000, generic=generic)

    def _port(self) -> int:
        self._ports += 1
        return self._ports


def make_runnable(service: ServiceSpec, nodes: int) -> ServiceSpec:
    """Return a randomly generated service with a working image and without placement requirements, so that it can converge on
    `nodes` healthy nodes, one of which can't map published ports.
    """
    container = msgspec.structs.replace(service.task.container, platform="", mounts=())
    service = _with_task(service, container=container, placement=Placement(), reservations=Resources(), executor="", log=None)
    service = _with_settings(service, canary=None)
    if service.task.ports:
        service = _with_settings(service, replicas=min(service.settings.replicas, nodes - 1))
    return with_image(service, LAST_RUN if service.settings.mode in JOBS else LAST_IMAGE)


def with_image(service: ServiceSpec, image: str) -> ServiceSpec:
    return _with_task(service, container=msgspec.structs.replace(service.task.container, image=image))


def _with_task(service: ServiceSpec, **fields: object) -> ServiceSpec:
    task: TaskSpec = msgspec.structs.replace(service.task, **fields)
    return msgspec.structs.replace(service, task=task)


def _with_settings(service: ServiceSpec, **fields: object) -> ServiceSpec:
    return msgspec.structs.replace(service, settings=msgspec.structs.replace(service.settings, **fields))
