"""The host names, ports and data that stack files claim, and those that two environments have in common. No I/O."""

from __future__ import annotations

import enum
from collections.abc import Iterable, Iterator
from functools import cache
from itertools import combinations
from typing import NamedTuple

from stackd.base.errors import Position, Problem
from stackd.engine.state.volumes.service_data import Data
from stackd.gitops.snapshot import StacksOf
from stackd.spec.compose.keys import effective_task
from stackd.spec.load import LoadedStack
from stackd.spec.named_environment import NamedEnvironment
from stackd.spec.stack import PublishMode, ServiceSettings, TaskSpec

SHARED = "environment.shared"

PREVIEW = "preview"
"""The usual name of the environment of previews, whose ports get free numbers."""


class ClaimKind(enum.StrEnum):
    HOST = "host name"
    PORT = "port"
    VOLUME = "volume"
    DIRECTORY = "directory"


HINTS = {
    ClaimKind.HOST: "give each environment its own host name; an overlay adds routes, unless it has `route: !override`",
    ClaimKind.PORT: "give each environment its own port; an overlay adds ports, unless it has `ports: !override`",
    ClaimKind.VOLUME: "remove the volume's `name:`, or put ${STACKD_ENVIRONMENT} in it",
    ClaimKind.DIRECTORY: "put ${STACKD_ENVIRONMENT} in the path, use a volume, or mount the directory read-only",
}


class Claim(NamedTuple):
    """Something that only one environment of a cluster should have. `key` is where a service declares it.

    Claims with the same name can coexist if they differ in `part`: a route's path, or the address or nodes of a port.
    """

    kind: ClaimKind
    name: str
    key: str
    part: object = ""

    @property
    def what(self) -> str:
        return f"the {self.kind} {self.name}"


def claims_of(service: str, task: TaskSpec, settings: ServiceSettings) -> Iterator[Claim]:
    """Yield the claims of the service with the full name `service`."""
    from stackd.spec.routing.labels import routing_in  # lazy import: a manager without sources reads no labels

    yield from (Claim(ClaimKind.HOST, one.host, "x-stackd.route", one.path) for one in settings.routes)
    for key, labels in (("deploy.labels", settings.labels), ("labels", task.container.labels)):
        routes = (one.route for one in routing_in(dict(labels)).routers if one.route.host)
        yield from (Claim(ClaimKind.HOST, one.host, key, one.path) for one in routes)
    for port in (one for one in task.ports if one.published):
        nodes = task.placement.constraints if port.mode is PublishMode.HOST else ()
        yield Claim(ClaimKind.PORT, f"{port.published}/{port.protocol}", "ports", (port.host_ip, nodes))
    for mount in task.container.mounts:
        data = Data.behind(mount, service)
        if data.volume:
            yield Claim(ClaimKind.VOLUME, data.volume, f"volumes.{mount.target}")
        if data.path and data.is_written:
            yield Claim(ClaimKind.DIRECTORY, data.path, f"volumes.{mount.target}")


def claims_in(stacks: Iterable[LoadedStack]) -> Iterator[tuple[LoadedStack, Claim]]:
    """Yield the claims of stack files, with the whole path of each key."""
    for stack in stacks:
        for service in stack.spec.services:
            for claim in claims_of(f"{stack.spec.name}_{service.name}", effective_task(service), service.settings):
                yield stack, claim._replace(key=f"services.{service.name}.{claim.key}")


def overlaps(environments: Iterable[str], stacks_of: StacksOf, only: str = "") -> Iterator[Problem]:
    """Yield a warning for all that two environments would share on one cluster, if either of them had a suffix. With `only`,
    one of the two is that environment.
    """

    @cache
    def claimed(name: str, suffix: str = "") -> dict[str, tuple[LoadedStack, Claim]]:
        found = claims_in(stacks_of(NamedEnvironment(name, suffix)))
        return {claim.what: (stack, claim) for stack, claim in found if (name, claim.kind) != (PREVIEW, ClaimKind.PORT)}

    for pair in combinations(environments, 2):
        first, second = sorted(pair, key=lambda name: name != only)
        for what, (stack, claim) in claimed(first).items() if only in ("", first) else ():
            if what in claimed(second) and any(what in claimed(name, "-x") for name in pair):
                message = f"on one cluster, the environments {pair[0]} and {pair[1]} would share {what}"
                position = stack.sources.position(claim.key) or Position(stack.file)
                yield Problem(SHARED, message, position, HINTS[claim.kind], severity="warning")
