"""Collects a stack's formerly ignored Compose keys (see `spec.compose.keys`), and decides which of them stackd can honor.

Nothing here is a load error, because files with any value for these keys have been deployed before. A key that can't be honored
is marked as unsupported, and the cluster refuses it unless the service already runs without it.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterator

from msgspec.structs import replace

from stackd.spec.compose.implied_jobs import mode_of_single_run
from stackd.spec.compose.keys import MAC_ADDRESS, RESTART_NO, SERVICE_PREFIX
from stackd.spec.deploy import GLOBAL_MODES, settings_of
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import NetworkDocument, ServiceDocument, StackDocument
from stackd.spec.extension.confirm import NAMESPACE_KEYS
from stackd.spec.names import network_name
from stackd.spec.nodes import shortened
from stackd.spec.resolve.references import networks_of
from stackd.spec.stack import ComposeKey, KeyEffect, UpdateOrder
from stackd.spec.syntax.ports import LARGEST_PORT

MAX_EXPOSED_PORTS = 100
"""Maximum number of `expose` ports that are stored. They only help to choose the port of a route."""

_ALIAS = re.compile(r"[a-zA-Z0-9][a-zA-Z0-9_.-]{0,252}")
_EXPOSED = re.compile(r"([0-9]{1,5})(?:-([0-9]{1,5}))?(?:/tcp)?")

_OWN_NAMESPACE = ("", "private", "shareable")

_SHARED_NAMESPACE = "tasks can share only a network namespace; run both programs in one image"

_NETWORK_KEYS = ("networks", "ports", "hostname", "dns", "extra_hosts")
"""The keys that Docker refuses for a container in the network namespace of another."""


def compose_keys_of(document: StackDocument, stack: str, problems: PathProblems) -> dict[str, tuple[ComposeKey, ...]]:
    """Return, for each service, its Compose keys that earlier releases ignored, such as `network_mode`.

    A `links` alias is listed under the service that it points to.
    """
    found = {
        name: [*_own_keys(service, document, stack), *_mac_addresses(service, document, stack, problems)]
        for name, service in document.services.items()
    }
    for name, key in _links(document):
        found[name].append(key)
    return {
        name: tuple(replace(key, confirmed=key.name in document.services[name].extension.confirm) for key in keys)
        for name, keys in found.items()
    }


def _own_keys(service: ServiceDocument, document: StackDocument, stack: str) -> Iterator[ComposeKey]:
    if service.network_mode:
        yield _network_mode(service, document)
    yield from _namespaces(service)
    yield from _fixed_addresses(service, document, stack)
    if service.container_name != service.name and _ALIAS.fullmatch(service.container_name):
        yield ComposeKey(name="container_name", value=service.container_name, effect=KeyEffect.NAMES)
    if ports := _exposed_ports(service.expose):
        yield ComposeKey(name="expose", value=" ".join(map(str, ports)), effect=KeyEffect.NAMES)
    for link in service.external_links:
        name, _, alias = link.partition(":")
        if alias not in ("", name):
            yield _unsupported("external_links", link, f'give the other service the network alias "{shortened(alias)}" instead')
    if _ALIAS.fullmatch(service.domainname):
        yield ComposeKey(name="domainname", value=service.domainname, effect=KeyEffect.NAMES)
    if _needs_restart_no(service, document):
        yield RESTART_NO


def _needs_restart_no(service: ServiceDocument, document: StackDocument) -> bool:
    """Return True if a service has `restart: "no"`, and nothing else has decided about its restarts."""
    if service.restart != "no" or service.deploy.restart_policy is not None:
        return False
    return service.extension.trigger is None and mode_of_single_run(service, document) is None


def _unsupported(name: str, value: str, reason: str, path: str = "") -> ComposeKey:
    return ComposeKey(name=name, value=shortened(value), effect=KeyEffect.UNSUPPORTED, reason=reason, path=path)


def _network_mode(service: ServiceDocument, document: StackDocument) -> ComposeKey:
    mode = service.network_mode
    if mode.startswith((SERVICE_PREFIX, "container:")):
        return _shared_network(service, document)
    if mode not in ("host", "none", "bridge", "default"):
        return _unsupported("network_mode", mode, "use host, none or bridge, or list the network under networks")
    if service.networks:
        return _unsupported("network_mode", mode, "the service also lists networks; remove one of the two keys")
    effect = KeyEffect.HOST if mode == "host" else KeyEffect.REACH
    return ComposeKey(name="network_mode", value="bridge" if mode == "default" else mode, effect=effect)


def _shared_network(service: ServiceDocument, document: StackDocument) -> ComposeKey:
    """Resolve `network_mode: service:NAME` or `container:NAME` to the service whose network namespace is shared, and return it
    as a ComposeKey. The result is marked unsupported if sharing is impossible.
    """
    mode, owner = service.network_mode, document.service_for(service.network_mode)
    if owner is None:
        return _unsupported("network_mode", mode, "name a service of the same stack; move it here if another stack has it")
    if owner.network_mode.startswith((SERVICE_PREFIX, "container:")):
        return _unsupported("network_mode", mode, f'"{owner.name}" has no network of its own; name a service that has one')
    if owner.network_mode == "host":
        return ComposeKey(name="network_mode", value="host", effect=KeyEffect.HOST)
    if _depends_on(owner, service.name, document):
        return _unsupported("network_mode", mode, f'"{owner.name}" must start first; remove this service from its depends_on')
    own = {key: getattr(service, key) for key in _NETWORK_KEYS} | {"x-stackd.route": service.extension.routes}
    if conflict := next((key for key, value in own.items() if value), ""):
        return _unsupported("network_mode", mode, f'move {conflict} to "{owner.name}", which owns the network')
    return ComposeKey(name="network_mode", value=f"{SERVICE_PREFIX}{owner.name}", effect=KeyEffect.REACH)


def _depends_on(service: ServiceDocument, name: str, document: StackDocument) -> bool:
    """Return True if `service` waits for the service `name`, directly or through others."""
    left, seen = [service], {service.name}
    while left:
        waiting = left.pop()
        shared = [waiting.network_mode] if ":" in waiting.network_mode else []
        for other in filter(None, map(document.service_for, (*waiting.depends_on, *shared))):
            if other.name not in seen:
                seen.add(other.name)
                left.append(other)
    return name in seen


def _namespaces(service: ServiceDocument) -> Iterator[ComposeKey]:
    for name in NAMESPACE_KEYS:
        value: str = getattr(service, name)
        if value == "host":
            yield ComposeKey(name=name, value=value, effect=KeyEffect.HOST)
        elif value.startswith(("service:", "container:")):
            yield _unsupported(name, value, _SHARED_NAMESPACE)
        elif value not in _OWN_NAMESPACE:
            yield _unsupported(name, value, "use host, or remove the key")


def _fixed_addresses(service: ServiceDocument, document: StackDocument, stack: str) -> Iterator[ComposeKey]:
    for key, attachment in service.networks.items():
        for name, version in (("ipv4_address", 4), ("ipv6_address", 6)):
            if not (text := getattr(attachment, name, "")):
                continue
            path, network = f"{service.path}.networks.{key}.{name}", document.networks.get(key)
            if reason := _address_obstacle(text, version, network or NetworkDocument()) or _replica_obstacle(service):
                yield _unsupported(name, text, reason, path)
            else:
                address = str(ipaddress.ip_address(text))
                yield ComposeKey(
                    name=name, value=address, effect=KeyEffect.REACH, network=network_name(stack, key, network), path=path
                )


def _address_obstacle(text: str, version: int, network: NetworkDocument) -> str:
    """Return why a task can't have the address `text` on `network`, or "". The subnets of an external network are
    unknown here.
    """
    try:
        address = ipaddress.ip_address(text)
        subnets = [ipaddress.ip_network(pool.subnet, strict=False) for pool in network.ipam.config if pool.subnet]
    except ValueError:
        return "write a valid IP address"
    if address.version != version:
        return f"write an IPv{version} address"
    if not network.external and not any(address in subnet for subnet in subnets):
        return "give the network a subnet that contains the address, under ipam.config"
    return ""


def _mac_addresses(
    service: ServiceDocument, document: StackDocument, stack: str, problems: PathProblems
) -> Iterator[ComposeKey]:
    """Yield a ComposeKey for each network on which the service sets a MAC address. A service-level `mac_address` applies to its
    first network.

    An unusable address causes only a warning if no other machine would see it on that network.
    """
    for index, (key, attachment) in enumerate(sorted(networks_of(service).items())):
        own = attachment.mac_address if attachment is not None else ""
        if not (text := own or ("" if index else service.mac_address)):
            continue
        path = f"{service.path}.networks.{key}.mac_address" if own else f"{service.path}.mac_address"
        address, network = text.lower().replace("-", ":"), document.networks.get(key)
        if not (reason := _mac_obstacle(address, service)):
            name = "bridge" if service.network_mode else network_name(stack, key, network)
            yield ComposeKey(name="mac_address", value=address, effect=KeyEffect.REACH, network=name, path=path)
        elif network is not None and network.driver in ("macvlan", "ipvlan"):
            yield _unsupported("mac_address", text, reason, path)
        else:
            problems.key_warning("spec.key.ignored", f"{path} has no effect in a stack", path, reason)


def _mac_obstacle(address: str, service: ServiceDocument) -> str:
    if not MAC_ADDRESS.fullmatch(address):
        return "write a unicast address such as 02:42:ac:11:00:02"
    if service.network_mode not in ("", "bridge", "default"):
        return "with this network_mode, the service has no interface of its own"
    return _replica_obstacle(service)


def _replica_obstacle(service: ServiceDocument) -> str:
    """Return the reason why `service` can't have a fixed IP or MAC address, such as several replicas, or "" if it can."""
    settings = settings_of(service)
    if settings.mode in GLOBAL_MODES or settings.replicas > 1:
        return "only one task can have the address; use a single replica, or connect by service name"
    if settings.drain_start_first or UpdateOrder.START_FIRST in (settings.update.order, settings.rollback.order):
        return "the old and the new task can't have the address at the same time; use stop-first"
    return ""


def _exposed_ports(entries: tuple[str, ...]) -> list[int]:
    """Return the lowest TCP ports of a service's `expose` list."""
    ports: set[int] = set()
    for found in filter(None, map(_EXPOSED.fullmatch, entries)):
        first, last = max(int(found[1]), 1), min(int(found[2] or found[1]), LARGEST_PORT)
        ports.update(range(first, last + 1)[:MAX_EXPOSED_PORTS])
    return sorted(ports)[:MAX_EXPOSED_PORTS]


def _links(document: StackDocument) -> Iterator[tuple[str, ComposeKey]]:
    """Yield a ComposeKey for each `SERVICE:ALIAS` entry of `links`, with the name of the service that it applies to.

    An alias is visible to the whole network, so it must not name two services.
    """
    taken = {name: name for name in document.services}
    for service in document.services.values():
        for link in service.links:
            target, _, alias = link.partition(":")
            if alias in ("", target) or target not in document.services:
                continue
            if not _ALIAS.fullmatch(alias):
                yield service.name, _unsupported("links", link, "use letters, digits, - _ and . in the alias")
            elif taken.get(alias, target) != target:
                reason = f'an alias applies to the whole network, where it already names "{taken[alias]}"; use another alias'
                yield service.name, _unsupported("links", link, reason)
            elif alias not in taken and networks_of(service).keys() & networks_of(document.services[target]).keys():
                taken[alias] = target
                yield target, ComposeKey(name="links", value=alias, effect=KeyEffect.NAMES, path=f"{service.path}.links")
