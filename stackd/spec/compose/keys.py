"""The Compose keys that `docker stack deploy` and earlier releases of stackd ignore, such as `network_mode` and
`container_name`.

A service may have been deployed with such a key ignored, and an upgrade must not change it. The loader therefore keeps these
keys out of the task spec and lists them in `ServiceSpec.compose_keys`. The manager decides which of them take effect
(`manager.deploy.compose_keys`, design/stack-files).
"""

from __future__ import annotations

import re
from collections.abc import Iterable

from msgspec.structs import replace

from stackd.spec.extension.confirm import NAMESPACE_KEYS
from stackd.spec.names import PREDEFINED_NETWORKS
from stackd.spec.stack import (
    ComposeKey,
    Dependency,
    KeyEffect,
    NetworkAttachment,
    RestartCondition,
    RestartPolicy,
    ServiceSettings,
    ServiceSpec,
    TaskSpec,
)

MAC_ADDRESS = re.compile(r"[0-9a-f][02468ace](:[0-9a-f]{2}){5}")
"""Matches a unicast MAC address in its canonical form."""

SERVICE_PREFIX = "service:"

UNSUPPORTED = "spec.key.unsupported"

RESTART_NO = ComposeKey(name="restart", value="no", effect=KeyEffect.REACH, network="none")
"""Its network means nothing, but is part of the digests of approved commits."""


def with_keys(task: TaskSpec, settings: ServiceSettings, keys: Iterable[ComposeKey]) -> tuple[TaskSpec, ServiceSettings]:
    """Return a service's task spec and settings with `keys` applied, which are Compose keys that earlier releases ignored.

    Applying a key twice changes nothing.
    """
    for key in keys:
        if key.effect is KeyEffect.UNSUPPORTED:
            continue
        if key.name == "expose":
            settings = replace(settings, exposed_ports=tuple(map(int, key.value.split())))
        elif key.name == "network_mode" and key.value.startswith(SERVICE_PREFIX):
            owner = key.value.removeprefix(SERVICE_PREFIX)
            task, settings = replace(task, networks=(), network_of=owner), _with_dependency(settings, owner)
        else:
            task = _with_key(task, key)
    return task, settings


def effective_task(service: ServiceSpec) -> TaskSpec:
    """Return the task spec that `service` gets when it is deployed for the first time."""
    return with_keys(service.task, service.settings, service.compose_keys)[0]


def key_path(service: str, key: ComposeKey) -> str:
    """Return the path of a Compose key in the stack file, for looking up its position."""
    return key.path or f"services.{service}.{key.name}"


def _with_dependency(settings: ServiceSettings, service: str) -> ServiceSettings:
    if any(one.service == service for one in settings.depends_on):
        return settings
    return replace(
        settings, depends_on=tuple(sorted((*settings.depends_on, Dependency(service=service)), key=lambda one: one.service))
    )


def _with_key(task: TaskSpec, key: ComposeKey) -> TaskSpec:
    if key.name in NAMESPACE_KEYS:
        shared = tuple(sorted({*task.container.host_namespaces, NAMESPACE_KEYS[key.name]}))
        return replace(task, container=replace(task.container, host_namespaces=shared))
    if key.name == RESTART_NO.name:  # it speaks of a program that exits, and not of a node that is drained or lost
        return replace(task, restart=RestartPolicy(condition=RestartCondition.NONE, fails_over=True))
    if key.name == "domainname":
        return replace(task, container=replace(task.container, domainname=key.value))
    if key.name == "network_mode":
        ports = task.ports if key.value == "bridge" else ()  # Docker discards them as well
        return replace(task, networks=(NetworkAttachment(network=key.value),), ports=ports)
    return replace(task, networks=tuple(_attachment_with(one, key) for one in task.networks))


def _attachment_with(attachment: NetworkAttachment, key: ComposeKey) -> NetworkAttachment:
    if key.name == "mac_address":
        return replace(attachment, mac_address=key.value) if attachment.network == key.network else attachment
    if attachment.network in PREDEFINED_NETWORKS or key.network not in ("", attachment.network):
        return attachment
    if key.name in ("ipv4_address", "ipv6_address"):
        return replace(attachment, addresses=tuple(sorted({*attachment.addresses, key.value})))
    return replace(attachment, aliases=tuple(sorted({*attachment.aliases, key.value})))
