"""Translates container JSON between Docker clients, which see cluster networks, and the Docker Engine, which doesn't know them.
No I/O.

To the engine, such a container is on the default bridge, which provides outbound access, and its entrypoint is stackd's wrapper
that waits for the networks (`start_gate`).
"""

from __future__ import annotations

import json
import socket
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from typing import NamedTuple

from stackd.agent.executor.docker.engine.container_config import (
    NETWORKS_LABEL,
    START_GATE_DIR,
    START_GATE_PATH,
    TASK_LABEL,
    Body,
    FileMount,
)
from stackd.agent.executor.docker.start_gate import with_start_gate
from stackd.engine.state.values import Attachment
from stackd.net.overlay.tunnel import hardware_address

MODE_LABEL = "stackd.network_mode"
"""Label of a standalone container with the cluster network that its client gave as `NetworkMode`."""

_STAND_INS = ("bridge", "none")
"""The Docker networks that a container on cluster networks is actually created on."""


class OverlayEndpoint(NamedTuple):
    """A container's addresses and additional DNS names on the cluster network `name`."""

    name: str
    attachment: Attachment
    aliases: tuple[str, ...] = ()


def for_engine(body: Body, overlays: Collection[str], gate: FileMount, image: Body, *, has_egress: bool) -> Body:
    """Rewrite a client's container create request for the Docker Engine: remove the cluster networks `overlays`, and add the
    entrypoint wrapper that waits for them. `image` is the `Config` of its image.
    """
    host, networking = body.get("HostConfig") or {}, body.get("NetworkingConfig") or {}
    endpoints = {name: one for name, one in (networking.get("EndpointsConfig") or {}).items() if name not in overlays}
    mode, labels = host.get("NetworkMode") or "default", dict(body.get("Labels") or {})
    if mode in overlays:
        labels[MODE_LABEL] = mode
        mode = next(iter(endpoints), "bridge" if has_egress or host.get("PortBindings") else "none")
    mount = {"Type": "bind", "Source": gate.source, "Target": gate.target, "ReadOnly": True}
    program = {key: [body[key]] for key in ("Entrypoint", "Cmd") if isinstance(body.get(key), str)}
    if body.get("Entrypoint") == [] and not body.get("Cmd"):
        program["Cmd"] = image.get("Cmd") or []
    return {
        **with_start_gate({**body, **program}, image),
        "Labels": labels,
        "HostConfig": {**host, "NetworkMode": mode, "Mounts": [*(host.get("Mounts") or ()), mount]},
        "NetworkingConfig": {**networking, "EndpointsConfig": endpoints},
    }


def for_client(container: Body, endpoints: Sequence[OverlayEndpoint]) -> Body:
    """Rewrite a container's JSON from `GET /containers/json` or `/containers/ID/json` for Docker clients: add its cluster
    networks, and hide stackd's entrypoint wrapper.
    """
    shown = _without_gate(container)
    holder = shown.get("Config") or shown
    labels = holder.get("Labels") or {}
    if mode := labels.get(MODE_LABEL):
        shown["HostConfig"]["NetworkMode"] = mode
        del labels[MODE_LABEL]
    if not endpoints:
        return shown
    settings = shown["NetworkSettings"] = shown.get("NetworkSettings") or {}
    wanted = labels.get(NETWORKS_LABEL, "").split(",") if TASK_LABEL in labels else () if mode else _STAND_INS
    networks = settings.get("Networks") or {}
    kept = {name: one for name, one in networks.items() if name not in _STAND_INS or name in wanted}
    if "bridge" in networks.keys() - kept:  # the top-level fields describe the default bridge
        settings |= {key: type(settings[key])() for key in ("IPAddress", "IPPrefixLen", "Gateway") if key in settings}
    state = shown.get("State")
    runs = state.get("Running", False) if isinstance(state, dict) else state in ("running", "paused")
    settings["Networks"] = kept | {one.name: _endpoint(shown["Id"], one, runs=runs) for one in endpoints}
    return shown


def _without_gate(container: Body) -> Body:
    shown: Body = json.loads(json.dumps(container))
    if shown.get("Path") == START_GATE_PATH and shown["Args"]:
        shown["Path"], *shown["Args"] = shown["Args"]
        shown["Config"]["Entrypoint"] = shown["Config"]["Entrypoint"][1:] or None
    if "Command" in shown:
        shown["Command"] = shown["Command"].removeprefix(f"{START_GATE_PATH} ")
    for holder, key in ((shown, "Destination"), (shown.get("HostConfig") or {}, "Target")):
        if holder.get("Mounts"):
            holder["Mounts"] = [mount for mount in holder["Mounts"] if mount.get(key) != START_GATE_DIR]
    return shown


def _endpoint(container_id: str, endpoint: OverlayEndpoint, *, runs: bool) -> Body:
    """Return Docker's `EndpointSettings` JSON. As in Docker, a stopped container shows no addresses."""
    at = endpoint.attachment
    (v4, _, v4_length), (v6, _, v6_length) = (text.partition("/") if runs else ("", "", "") for text in (at.v4, at.v6))
    hardware = ""
    with suppress(OSError):
        hardware = hardware_address(socket.inet_aton(v4)).hex(":")
    fixed: Mapping[str, str] = {"IPv4Address": at.v4.partition("/")[0], "IPv6Address": at.v6.partition("/")[0]}
    return {
        "IPAMConfig": {key: address for key, address in fixed.items() if address},
        "Links": None,
        "Aliases": list(endpoint.aliases) or None,
        "NetworkID": at.network,
        "EndpointID": container_id if runs else "",
        "Gateway": "",
        "IPAddress": v4,
        "IPPrefixLen": int(v4_length or 0),
        "IPv6Gateway": "",
        "GlobalIPv6Address": v6,
        "GlobalIPv6PrefixLen": int(v6_length or 0),
        "MacAddress": hardware,
        "DriverOpts": None,
    }
