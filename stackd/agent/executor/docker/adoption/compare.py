"""Compares an existing container with the container that a task would create. Pure: Docker JSON in, stack file keys out.

Effective settings are compared, so defaults from the image count as if they had been specified. Settings that can change
without a restart (name, restart policy, networks) are ignored.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import Any

from stackd.agent.executor.docker.engine.container_config import Body
from stackd.api.transport.paths import TASK_SOCKET_NAME
from stackd.spec.plain.docker import differing_keys
from stackd.spec.plain.key import Section
from stackd.spec.volumes.docker_socket import USUAL_PATHS

_SYSTEM_LABEL_PREFIXES = ("com.docker.", "stackd.")
"""Prefixes of the labels that Compose, Swarm and stackd add to containers."""


def differences(body: Body, container: Body, image: Body) -> tuple[str, ...]:
    """Return the stack file keys in which `container` differs from the container that `body` would create.

    `container` is a response of `GET /containers/{id}/json`. `image` is the `GET /images/{name}/json` response for the body's
    image, or {} if Docker doesn't have that image.
    """
    if image.get("Id") != container["Image"]:
        return ("image",)
    found = [
        *_config_differences(body, container["Config"], image.get("Config") or {}),
        *_host_config_differences(body, container),
    ]
    return tuple(dict.fromkeys(found))


def _config_differences(body: Body, config: Body, base: Body) -> Iterator[str]:
    entrypoint = body["Entrypoint"] if "Entrypoint" in body else base.get("Entrypoint")
    command = body["Cmd"] if "Cmd" in body else None if "Entrypoint" in body else base.get("Cmd")
    if _argv(entrypoint) != _argv(config.get("Entrypoint")):
        yield "entrypoint"
    if _argv(command) != _argv(config.get("Cmd")):
        yield "command"
    wanted = _variables(base.get("Env")) | _variables(body["Env"])
    present = _variables(config.get("Env"))
    yield from (f"environment.{name}" for name in sorted(wanted.keys() | present) if wanted.get(name) != present.get(name))
    labels = {**(base.get("Labels") or {}), **body["Labels"]}
    if _user_labels(labels) != _user_labels(config.get("Labels") or {}):
        yield "labels"
    yield from differing_keys(body, config, Section.CONFIG, base)
    if _health(body.get("Healthcheck"), base) != _health(config.get("Healthcheck"), base):
        yield "healthcheck"


def _host_config_differences(body: Body, container: Body) -> Iterator[str]:
    wanted, present = body["HostConfig"], container["HostConfig"]
    for key, (name, normalize) in _SETTINGS.items():
        if normalize(wanted.get(key)) != normalize(present.get(key)):
            yield name
    yield from differing_keys(wanted, present, Section.HOST, {})
    log, own_log = wanted.get("LogConfig"), present.get("LogConfig") or {}
    if log and (log["Type"], log["Config"]) != (own_log.get("Type"), own_log.get("Config") or {}):
        yield "logging"
    if not log and own_log.get("Config"):
        yield "logging"
    modes = {network["NetworkMode"] if network["NetworkMode"] in ("host", "none") else "" for network in (wanted, present)}
    if len(modes) > 1 or present["NetworkMode"].startswith("container:"):
        yield "network_mode"
    if "MemorySwap" in wanted and wanted["MemorySwap"] != present.get("MemorySwap"):
        yield "memswap_limit"
    if _any_socket(_wanted_mounts(wanted)) != _any_socket(_present_mounts(container, wanted)):
        yield "volumes"


def _any_socket(mounts: set[tuple[str, str, str, bool]]) -> set[tuple[str, str, str, bool]]:
    """Normalize a bind mount's source so that stackd's Docker API socket and the Docker Engine's compare equal.

    A container taken over from Compose or Swarm keeps the engine's socket until it is replaced.
    """
    return {
        (kind, USUAL_PATHS[0] if source in USUAL_PATHS or source.endswith(f"/{TASK_SOCKET_NAME}") else source, target, writable)
        for kind, source, target, writable in mounts
    }


def _wanted_mounts(wanted: Body) -> set[tuple[str, str, str, bool]]:
    found = {
        (mount["Type"], mount.get("Source", ""), mount["Target"], not mount["ReadOnly"]) for mount in wanted.get("Mounts") or ()
    }
    found |= {("tmpfs", "", target, True) for target in wanted.get("Tmpfs") or ()}
    for bind in wanted.get("Binds") or ():
        source, target, *options = bind.split(":")
        found.add(("bind", source, target, "ro" not in ",".join(options).split(",")))
    return found


def _present_mounts(container: Body, wanted: Body) -> set[tuple[str, str, str, bool]]:
    """Return the container's mounts, excluding the anonymous volumes that its image declares."""
    targets = {target for _, _, target, _ in _wanted_mounts(wanted)}
    found = set()
    for mount in container.get("Mounts") or ():
        source = mount.get("Name") if mount["Type"] == "volume" else mount.get("Source")
        if mount["Type"] == "volume" and len(source or "") == 64 and mount["Destination"] not in targets:
            continue
        found.add((mount["Type"], source or "", mount["Destination"], bool(mount["RW"])))
    for target in container["HostConfig"].get("Tmpfs") or ():
        found.add(("tmpfs", "", target, True))
    return found


def _argv(value: object) -> list[str]:
    """Normalize an entrypoint or command to a list. Docker writes null for an empty entrypoint, and stackd writes [""]."""
    argv = [value] if isinstance(value, str) else list(value) if isinstance(value, Iterable) else []
    return [] if argv == [""] else argv


def _variables(env: Iterable[str] | None) -> dict[str, str]:
    return {name: value for name, _, value in (one.partition("=") for one in env or ())}


def _user_labels(labels: Mapping[str, str]) -> dict[str, str]:
    return {name: value for name, value in labels.items() if not name.startswith(_SYSTEM_LABEL_PREFIXES)}


def _health(check: Body | None, base: Body) -> Body:
    """Return the effective health check. Fields that are zero or missing are inherited from the image.

    The pace of the first checks is left out, because the container has already started.
    """
    specified = {key: value for key, value in (check or {}).items() if value}
    effective = {**(base.get("Healthcheck") or {}), **specified}
    return {name: value for name, value in effective.items() if name not in ("StartPeriod", "StartInterval")}


def _ports(bindings: Mapping[str, Any] | None) -> set[tuple[str, str, str]]:
    """Normalize port bindings, treating `0.0.0.0`, `::` and a missing host address as the same."""
    return {
        (port, "" if one.get("HostIp") in ("0.0.0.0", "::", None) else one["HostIp"], one.get("HostPort") or "")
        for port, ones in (bindings or {}).items()
        for one in ones or ()
    }


def _set(value: Iterable[Any] | None) -> set[str]:
    return {str(sorted(one.items()) if isinstance(one, dict) else one) for one in value or ()}


def _capabilities(value: Iterable[str] | None) -> set[str]:
    return {one.removeprefix("CAP_") for one in value or ()}


def _is_host(mode: str | None) -> bool:
    return mode == "host"


def _limit(value: int | None) -> int:
    """Normalize a resource limit. Docker writes -1 or null for unlimited."""
    return max(value or 0, 0)


_SETTINGS: Mapping[str, tuple[str, Callable[[Any], Any]]] = {
    "PortBindings": ("ports", _ports),
    "CapAdd": ("cap_add", _capabilities),
    "CapDrop": ("cap_drop", _capabilities),
    "Devices": ("devices", _set),
    "SecurityOpt": ("security_opt", _set),
    "Ulimits": ("ulimits", _set),
    "ExtraHosts": ("extra_hosts", _set),
    "PidMode": ("pid", _is_host),
    "IpcMode": ("ipc", _is_host),
    "UTSMode": ("uts", _is_host),
    "DeviceRequests": ("gpus", bool),
    "NanoCpus": ("deploy.resources.limits.cpus", _limit),
    "Memory": ("deploy.resources.limits.memory", _limit),
    "PidsLimit": ("deploy.resources.limits.pids", _limit),
    "MemoryReservation": ("deploy.resources.reservations.memory", _limit),
}
"""The `HostConfig` fields to compare besides plain keys, each with its stack file key and a function that normalizes its value.
"""
