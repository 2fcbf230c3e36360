"""Handles conflicts between the stacks of one repository over network, config and secret names, and published ports. Does no
I/O.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace

import msgspec

from stackd.base.errors import Position, Problem
from stackd.spec.compose.keys import effective_task
from stackd.spec.environment_names import defined_names
from stackd.spec.load import LoadedStack
from stackd.spec.load_context import COMPOSE_FORMAT
from stackd.spec.names import PREDEFINED_NETWORKS
from stackd.spec.stack import External, ExternalKind, NetworkSpec, PublishMode, StackSpec


def share_networks(stacks: Sequence[LoadedStack], optional: Container[str] = ()) -> tuple[LoadedStack, ...]:
    """Return `stacks` with one owner for each network that several of them define, if they are loaded with Compose semantics.

    Compose lets a project use the network that another one has created. Here, the others use it as an external network. The
    owner is the first stack by name that gives the network any options, or else the first of all. The stacks of the `optional`
    files may not be deployed, so they come last.
    """
    claims = [
        (stack.file in optional, network == NetworkSpec(name=network.name), stack.spec.name, network.name)
        for stack in stacks
        if stack.env_file_format == COMPOSE_FORMAT
        for network in stack.spec.networks
    ]
    owners: dict[str, str] = {}
    for _, _, stack_name, network_name in sorted(claims):
        owners.setdefault(network_name, stack_name)
    return tuple(_using(stack, owners) if stack.env_file_format == COMPOSE_FORMAT else stack for stack in stacks)


def _using(stack: LoadedStack, owners: Mapping[str, str]) -> LoadedStack:
    spec = stack.spec
    foreign = {network.name for network in spec.networks if owners[network.name] != spec.name}
    if not foreign:
        return stack
    externals = {*spec.externals, *(External(kind=ExternalKind.NETWORK, name=name) for name in foreign)}
    spec = msgspec.structs.replace(
        spec,
        networks=tuple(network for network in spec.networks if network.name not in foreign),
        externals=tuple(sorted(externals, key=lambda external: (external.kind, external.name))),
    )
    return replace(stack, spec=spec)


def conflicts_between(stacks: Iterable[LoadedStack]) -> Iterator[tuple[str, Problem]]:
    """Yield an error, with the stack's name, for each stack that defines the same object or publishes the same port as an
    earlier one in `stacks`.
    """
    owners: dict[External, str] = {}
    publishers: dict[tuple[str, PublishMode], str] = {}
    for stack in stacks:
        for defined in defined_names(stack.spec):
            if (owner := owners.setdefault(defined, stack.spec.name)) != stack.spec.name:
                message = f'{defined.kind} "{defined.name}" is also defined by the stack {owner}'
                yield (
                    stack.spec.name,
                    Problem("deploy.object.owned", message, Position(stack.file), "rename it, or use `external: true`"),
                )
        ports = list(_ports(stack.spec))
        for service, port, mode in ports:
            rivals = (PublishMode.INGRESS,) if mode is not PublishMode.INGRESS else tuple(PublishMode)
            if other := next(filter(None, (publishers.get((port, rival)) for rival in rivals)), ""):
                message = f"{service} publishes port {port}, which the stack {other} also publishes"
                hint = "choose another port, or list one of the stacks under exclude in .stackd.yaml"
                yield (
                    stack.spec.name,
                    Problem("deploy.port.conflict", message, stack.sources.position(f"services.{service}.ports"), hint),
                )
        for _, port, mode in ports:
            publishers.setdefault((port, mode), stack.spec.name)


def undefined_externals(stacks: Sequence[StackSpec]) -> list[External]:
    """Return the external networks, configs and secrets that the user has to create, because none of `stacks` defines them."""
    known = {defined for stack in stacks for defined in defined_names(stack)}
    known.update(External(kind=ExternalKind.NETWORK, name=name) for name in PREDEFINED_NETWORKS)
    needed = {external for stack in stacks for external in stack.externals}
    return sorted(needed - known, key=lambda external: (external.kind, external.name))


def _ports(spec: StackSpec) -> Iterator[tuple[str, str, PublishMode]]:
    for service in spec.services:
        published = (port for port in effective_task(service).ports if port.published)
        yield from ((service.name, f"{port.published}/{port.protocol}", port.mode) for port in published)
