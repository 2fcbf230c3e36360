"""Generates random stack files and edits for the simulator's workload. The real loader reads them, and fills in its defaults.

The files have Compose's keys and stackd's features, each of them only sometimes, and no key that switches a default off.
`make_runnable` removes what can't converge.
"""

from __future__ import annotations

import json
import random
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

import msgspec

from stackd.spec.files import DictFiles
from stackd.spec.load import LoadedStack, load_stack
from stackd.spec.load_context import LoadContext
from stackd.spec.stack import GenericResource
from tests.support.simulator.host import CAPACITY
from tests.support.simulator.node import SimulatedNode

Keys = dict[str, Any]
"""A section of a stack file."""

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

JOBS = ("replicated-job", "global-job")
MODES = ("replicated",) * 8 + ("global",) * 2 + JOBS

RARE_REQUIREMENTS: tuple[Keys, ...] = (
    {"x-stackd": {"executor": "docker"}},
    {"logging": {"driver": "syslog"}},
    {"platform": "linux/arm64"},
    {"volumes": [{"type": "cluster", "source": "data", "target": "/data"}]},
)
"""Keys of a service that few nodes, or none, can satisfy."""

WRITTEN_SHARE = 0.4
"""Fraction of the sections `update_config`, `rollback_config` and `restart_policy` that a file has, and of their keys."""

VOLUME_SHARE = 0.25
"""Fraction of replicated services that have a local volume, about the same as in real clusters."""

FENCED_SHARE = 0.3
"""Fraction of services whose replicas must never run on two nodes at once, among those that don't ask to overlap."""

SUBNET = "10.9.{}.0/24"
REPLICAS_MAX = 4

_HEALTHCHECK = {"test": ["CMD", "true"]}
_ORDERS = ("stop-first", "start-first")


@dataclass(frozen=True)
class StackFile:
    """A stack file's `services`, its `other` top-level keys, and the files beside it."""

    name: str
    services: dict[str, Keys]
    other: Keys = field(default_factory=dict)
    files: dict[str, bytes] = field(default_factory=dict)

    def with_service(self, name: str, service: Keys) -> StackFile:
        return replace(self, services=self.services | {name: service})

    def load(self) -> LoadedStack:
        mounts = (mount for service in self.services.values() for mount in service.get("volumes", ()))
        volumes = {mount["source"]: {"name": mount["source"]} for mount in mounts}  # stacks share those of one name
        text = json.dumps({"name": self.name, "services": self.services, "volumes": volumes, **self.other})
        return load_stack(text.encode(), LoadContext(f"{self.name}.yaml", None, DictFiles(self.files), {}))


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
    """Generates random stack files. With `canaries`, most of their services have a canary."""

    def __init__(self, rng: random.Random, *, canaries: bool = False) -> None:
        self._canaries = canaries
        self._rng = rng
        self._ports = 30_000

    def stack(self, name: str) -> StackFile:
        """Return a random stack, which may have Compose's dialect, a network, and a service with a config and a secret."""
        services = {f"s{number}": self._service(name, f"s{number}") for number in range(self._rng.randint(1, 2))}
        if len(services) > 1 and self._happens(0.6):
            services["s1"]["depends_on"] = {"s0": {"condition": self._condition_on(services["s0"])}}
        other: Keys = {}
        files = {}
        if self._happens(0.3):
            other["x-stackd"] = {"dialect": "compose"}
        if self._happens(0.3):
            other["networks"] = {"net": {"ipam": {"config": [{"subnet": SUBNET.format(len(name) + ord(name[0]))}]}}}
            services = {key: service | {"networks": ["net"]} for key, service in services.items()}
        if self._happens(0.3):
            services["configured"] = {"image": self._image("replicated"), "configs": ["conf"], "secrets": ["key"]}
            other |= {"configs": {"conf": {"file": "conf"}}, "secrets": {"key": {"file": "key"}}}
            files = {file: f"{file} {self._rng.randint(1, 3)}".encode() for file in ("conf", "key")}
        return StackFile(name, services, other, files)

    def edited(self, service: Keys) -> Keys:
        """Return the service with one random setting changed."""
        mode = _mode_of(service)
        edits: tuple[Callable[[], Keys], ...] = (
            lambda: service | {"image": self._image(mode)},
            lambda: service | {"image": self._image(mode)},
            lambda: self._maybe_with_requirement(service),
            lambda: _with_keys(service, "deploy", placement=self._placement(mode)),
            lambda: _with_keys(service, "deploy", resources=self._resources()),
            lambda: _with_keys(service, "deploy", update_config=self._update_config(service)),
            lambda: _with_keys(service, "deploy", replicas=self._replicas_of(mode)),
        )
        return self._rng.choice(edits)()

    def replicas(self) -> int:
        return self._rng.randint(0, REPLICAS_MAX)

    def _service(self, stack: str, name: str) -> Keys:
        mode = self._rng.choice(MODES)
        service: Keys = {"image": self._image(mode), "x-stackd": self._features(mode, host=f"{name}.{stack}.test")}
        has_port = mode == "replicated" and not _has_canary(service) and self._happens(0.15)
        if has_port:
            self._ports += 1
            service["ports"] = [{"target": 80, "published": self._ports, "mode": self._rng.choice(("host", "host", "ingress"))}]
        if mode not in JOBS and self._happens(0.3):
            service["healthcheck"] = _HEALTHCHECK
        if mode not in JOBS and self._happens(0.3):
            service["restart"] = self._rng.choice(("always", "unless-stopped", "on-failure"))
        service = _with_keys(
            service,
            "deploy",
            mode=mode,
            replicas=self._replicas_of(mode),
            update_config=self._update_config(service),
            rollback_config=self._some_of(parallelism=self._rng.randint(0, 3), monitor="1s") if mode not in JOBS else None,
            restart_policy=None if "restart" in service else self._restart_policy(),
            placement=None if has_port else self._placement(mode),
            resources=self._resources(),
        )
        if mode == "replicated" and not _has_canary(service) and self._happens(VOLUME_SHARE):
            return self._with_data(service, name)
        return self._maybe_with_requirement(service)

    def _features(self, mode: str, host: str) -> Keys:
        """Return a service's `x-stackd`."""
        rng = self._rng
        features: Keys = {}
        if mode not in JOBS and self._happens(0.3):
            features["route"] = [{"host": host, "port": 80, "tls": "off"}]
        if self._canaries and mode not in JOBS and self._happens(0.7):
            then = "wait" if self._happens(0.2) else "continue"
            features["update"] = {"canary": {"tasks": rng.randint(1, 3), "time": rng.choice(("1s", "4s")), "then": then}}
        elif self._happens(0.1):
            features["drain"] = "start-first"
        elif self._happens(FENCED_SHARE):
            features["fence"] = True
        return features

    def _update_config(self, service: Keys) -> Keys | None:
        rng = self._rng
        is_fenced = service.get("x-stackd", {}).get("fence")
        return self._some_of(
            parallelism=rng.randint(0, 3),
            delay="2s",
            order="stop-first" if is_fenced else rng.choice(_ORDERS),
            failure_action=rng.choice(("pause", "continue", "rollback")),
            max_failure_ratio=rng.choice((0.3, 1.0)),
            monitor=rng.choice(("0s", "1s", "5s")),
        )

    def _restart_policy(self) -> Keys | None:
        return self._some_of(
            condition=self._rng.choice(("any", "on-failure", "none")),
            delay=self._rng.choice(("0s", "1s", "5s")),
            max_attempts=2,
        )

    def _condition_on(self, needed: Keys) -> str:
        if _mode_of(needed) in JOBS:
            return "service_completed_successfully"
        return "service_healthy" if "healthcheck" in needed else "service_started"

    def _with_data(self, service: Keys, name: str) -> Keys:
        """Return the service with a volume that is either its own or shared with other services."""
        volume = {"type": "volume", "source": self._rng.choice(("shared", f"of_{name}")), "target": "/data"}
        when_lost = {"when_lost": "empty"} if self._happens(1 / 3) else None
        return _with_keys(service, "x-stackd", volumes=when_lost) | {"volumes": [volume]}

    def _maybe_with_requirement(self, service: Keys) -> Keys:
        """Return the service, occasionally with a requirement that few nodes meet."""
        if _has_canary(service) or not self._happens(0.1):
            return service
        demand = self._rng.choice(RARE_REQUIREMENTS)
        return _with_keys(service, "x-stackd", **demand["x-stackd"]) if "x-stackd" in demand else service | demand

    def _image(self, mode: str) -> str:
        is_bad = self._happens(BAD_SHARE)
        if mode in JOBS:
            return self._rng.choice(BAD_RUNS if is_bad else GOOD_RUNS)
        return self._rng.choice(BAD_IMAGES if is_bad else GOOD_IMAGES)

    def _replicas_of(self, mode: str) -> int | None:
        return self.replicas() if mode.startswith("replicated") else None

    def _placement(self, mode: str) -> Keys:
        placement: Keys = {}
        if self._happens(0.25):
            placement["constraints"] = [IMPOSSIBLE if self._happens(0.1) else self._rng.choice(CONSTRAINTS)]
        if self._happens(0.2):
            placement["preferences"] = [{"spread": "engine.labels.zone"}]
        if mode.startswith("replicated") and self._happens(0.4):
            placement["max_replicas_per_node"] = self._rng.randint(1, 2)
        return placement

    def _resources(self) -> Keys | None:
        """Return random reservations: none, small, nearly a whole node, or a device."""
        gpu = {"generic_resources": [{"discrete_resource_spec": {"kind": "gpu", "value": 1}}]}
        reserved = self._rng.choice((None, None, None, {"cpus": "1"}, {"cpus": "7"}, gpu))
        return reserved and {"reservations": reserved}

    def _some_of(self, **keys: object) -> Keys | None:
        """Return a section with some of its keys, or None for a file that leaves them all to the defaults."""
        if not self._happens(WRITTEN_SHARE):
            return None
        return {key: value for key, value in keys.items() if self._happens(1 - WRITTEN_SHARE)}

    def _happens(self, chance: float) -> bool:
        return self._rng.random() < chance


def make_runnable(service: Keys, nodes: int) -> Keys:
    """Return a randomly generated service with a working image and without placement requirements, so that it can converge on
    `nodes` healthy nodes, one of which can't map published ports.
    """
    service = {key: value for key, value in service.items() if key not in ("platform", "volumes", "logging")}
    service = _with_keys(service, "deploy", placement=None, resources=None)
    service = _with_keys(service, "x-stackd", executor=None, update=None, volumes=None)
    if "ports" in service:
        service = _with_keys(service, "deploy", replicas=min(service["deploy"]["replicas"], nodes - 1))
    return service | {"image": LAST_RUN if _mode_of(service) in JOBS else LAST_IMAGE}


def _has_canary(service: Keys) -> bool:
    """Return True for a service with a canary, beside which the loader refuses volumes and a node's own ports."""
    return "update" in service.get("x-stackd", {})


def _mode_of(service: Keys) -> str:
    return service.get("deploy", {}).get("mode", "replicated")


def _with_keys(service: Keys, section: str, **keys: object) -> Keys:
    """Return the service with other keys in one of its sections. None removes a key."""
    merged = service.get(section, {}) | keys
    return service | {section: {key: value for key, value in merged.items() if value is not None}}
