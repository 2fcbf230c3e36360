"""The cluster as Docker's swarm object: its JSON, and the parsing of clients' changes to it."""

from __future__ import annotations

import zlib
from collections.abc import Iterator
from dataclasses import dataclass, fields
from typing import Any

import msgspec

from stackd.base.numbers import UINT64_MAX, whole_number
from stackd.base.time import DAY, SECOND
from stackd.docker_api.errors import OUT_OF_SEQUENCE
from stackd.docker_api.fields import common_fields
from stackd.docker_api.nodes import LOOPBACK_ADDRESS, MANAGER_PORT, tls_info
from stackd.docker_api.request import DockerApiRequest
from stackd.engine.state.model import Cluster
from stackd.engine.state.values import NodeState, Role
from stackd.engine.state.view import View
from stackd.http.messages import HttpError
from stackd.spec.docker.body import Body

NETWORKS_PORT = 2377
"""The UDP port for overlay traffic between nodes."""

NAME = "default"
"""The fixed name of every swarm."""

_OPTIONS = {"CAConfig.ExternalCAs": "--external-ca"}
"""Docker CLI options for unsupported settings, for use in error messages."""

DEFAULT_SPEC: Body = {
    "Name": NAME,
    "Labels": {},
    "Orchestration": {"TaskHistoryRetentionLimit": 5},
    "Raft": {
        "SnapshotInterval": 10000,
        "KeepOldSnapshots": 0,
        "LogEntriesForSlowFollowers": 500,
        "ElectionTick": 10,
        "HeartbeatTick": 1,
    },
    "Dispatcher": {"HeartbeatPeriod": 5 * SECOND},
    "CAConfig": {"NodeCertExpiry": 90 * DAY},
    "TaskDefaults": {},
    "EncryptionConfig": {"AutoLockManagers": False},
}
"""The swarm spec of a new cluster."""

_IGNORED_SECTIONS = ("Raft", "Dispatcher")
"""Sections of the swarm spec that are stored for Docker clients but have no effect, because stackd tunes these settings
itself.
"""

_STORED_SECTIONS = ("Labels", *_IGNORED_SECTIONS)
"""Sections of the swarm spec that are stored exactly as Docker clients sent them."""

_MAY_BE_EMPTY = ("Labels", "Raft.KeepOldSnapshots")
"""Swarm settings for which an empty or zero value in an update is a real value, and doesn't mean "unchanged"."""


def cluster_body(view: View) -> Body:
    """Return the JSON for `GET /swarm`. Its version covers only the swarm's settings, so that changes to services don't cause
    update conflicts.
    """
    cluster, authority = view.cluster, view.authority
    if cluster is None:
        raise HttpError(503, "the cluster is still starting; try again in a moment")
    spec = _spec(view, cluster)
    settings = msgspec.json.encode(
        (spec, cluster.address_pools, cluster.subnet_bits, authority.version if authority is not None else 0)
    )
    return {
        **common_fields(cluster.id, zlib.crc32(settings + cluster.sealed_unlock_key), cluster.created_at, cluster.created_at),
        "Spec": spec,
        "TLSInfo": tls_info(view),
        "RootRotationInProgress": authority is not None and authority.rotation is not None,
        "DefaultAddrPool": list(cluster.address_pools),
        "SubnetSize": cluster.subnet_bits,
        "DataPathPort": NETWORKS_PORT,
    }


def _spec(view: View, cluster: Cluster) -> Body:
    authority = view.authority
    return {
        **DEFAULT_SPEC,
        **(msgspec.json.decode(cluster.docker_settings) if cluster.docker_settings else {}),
        "Orchestration": {"TaskHistoryRetentionLimit": cluster.history_limit},
        "CAConfig": DEFAULT_SPEC["CAConfig"] if authority is None else {"NodeCertExpiry": authority.certificate_life_ns},
        "EncryptionConfig": {"AutoLockManagers": bool(cluster.sealed_unlock_key)},
    }


def swarm_info(view: View, request: DockerApiRequest) -> Body:
    """Return the Swarm section of `docker info` for the manager that received the request."""
    own = view.node_statuses.get(request.node)
    managers = [node for node in sorted(view.nodes.values(), key=lambda node: node.id) if node.role is Role.MANAGER]
    peers = [(node, view.node_statuses.get(node.id)) for node in managers]
    return {
        "NodeID": request.node,
        "NodeAddr": (own.address if own is not None else "") or LOOPBACK_ADDRESS,
        "LocalNodeState": "active",
        "ControlAvailable": True,
        "Error": "" if own is None or own.state is not NodeState.DOWN else own.message,
        "RemoteManagers": [
            {
                "NodeID": node.id,
                "Addr": status.manager.address
                if status is not None and status.manager is not None and status.manager.address
                else f"{LOOPBACK_ADDRESS}:{MANAGER_PORT}",
            }
            for node, status in peers
        ],
        "Nodes": len(view.nodes),
        "Managers": len(managers),
        "Cluster": cluster_body(view),
    }


@dataclass(frozen=True, slots=True, kw_only=True)
class SwarmChange:
    """The changes that `docker swarm init` or `docker swarm update` requests; None or "" means unchanged. `new_root` rotates
    the root CA, to `root` and `key` (PEM) if given. `kept` is the JSON of the settings that stackd only stores, to show them to
    Docker clients again.
    """

    history: int | None = None
    certificate_life_ns: int | None = None
    autolock: bool | None = None
    new_root: int | None = None
    root: str = ""
    key: str = ""
    kept: str | None = None


_SETTINGS = dict(
    zip(
        (
            "Orchestration.TaskHistoryRetentionLimit",
            "CAConfig.NodeCertExpiry",
            "EncryptionConfig.AutoLockManagers",
            "CAConfig.ForceRotate",
            "CAConfig.SigningCACert",
            "CAConfig.SigningCAKey",
        ),
        (field.name for field in fields(SwarmChange)),
        strict=False,
    )
)


def swarm_change(shown: Body, sent: Any) -> SwarmChange:
    """Return the changes from the swarm spec `shown` to the spec that a client sent. Omitted and zero values are unchanged.
    Raises HttpError for an unsupported setting, so that it isn't silently ignored.
    """
    if not isinstance(sent or {}, dict):
        raise HttpError(400, "the swarm spec must be a JSON object")
    changes: dict[str, Any] = {}
    kept = {name: shown[name] for name in _STORED_SECTIONS}
    for name, value in _differences(shown, sent or {}):
        section, _, field = name.partition(".")
        if name == "Name":
            raise HttpError(400, f'swarm spec must be named "{NAME}"')
        if section in _STORED_SECTIONS:
            if not field and section != "Labels":
                raise HttpError(400, f"{name} must be a JSON object")
            kept = {**kept, section: {**kept[section], field: _amount(name, value)} if field else _labels(value)}
            changes["kept"] = msgspec.json.encode(kept).decode()
            continue
        if name not in _SETTINGS:
            what = _OPTIONS.get(name, name)
            raise HttpError(400, f"stackd does not support the swarm setting {what}")
        changes[_SETTINGS[name]] = value
    try:
        change: SwarmChange = msgspec.convert(changes, SwarmChange)
    except msgspec.ValidationError as error:
        raise HttpError(400, f"invalid swarm spec: {error}") from error
    return change


def _amount(name: str, value: Any) -> int:
    if not isinstance(value, int) or isinstance(value, bool) or value < 0:
        raise HttpError(400, f"{name} must be a non-negative number")
    return value


def _labels(value: Any) -> dict[str, str]:
    if not isinstance(value, dict) or not all(isinstance(text, str) for text in value.values()):
        raise HttpError(400, "labels must be a JSON object with string values")
    return value


def ignored_settings_warnings(shown: Body) -> list[str]:
    """Return a warning for `docker info` if a user has changed Raft or dispatcher settings in the swarm spec `shown`, which
    stackd stores but ignores. Otherwise return an empty list.
    """
    changed = [
        name
        for name, _ in _differences(
            {name: DEFAULT_SPEC[name] for name in _IGNORED_SECTIONS}, {name: shown[name] for name in _IGNORED_SECTIONS}
        )
    ]
    return [f"these swarm settings have no effect in stackd: {', '.join(changed)}"] if changed else []


def _differences(shown: Body, sent: Body, above: str = "") -> Iterator[tuple[str, Any]]:
    for name, value in sent.items():
        present = shown.get(name)
        if isinstance(value, dict) and not (above == "" and name == "Labels"):
            yield from _differences(present if isinstance(present, dict) else {}, value, f"{above}{name}.")
        elif value is None or value == present:
            continue
        elif value or isinstance(present, bool) or f"{above}{name}" in _MAY_BE_EMPTY:
            yield f"{above}{name}", value


def check_version(shown: Body, version: str) -> None:
    """Raise HttpError if the swarm's settings have changed since the client read them."""
    if (number := whole_number(version, most=UINT64_MAX)) is None:
        raise HttpError(400, f'invalid swarm version "{version}": must be a number')
    if number != shown["Version"]["Index"]:
        raise HttpError(500, OUT_OF_SEQUENCE)


class InitRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """The request body of `docker swarm init`."""

    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    data_path_port: int = 0
    force_new_cluster: bool = False
    spec: dict[str, Any] = {}
    auto_lock_managers: bool = False
    availability: str = ""
    default_addr_pool: tuple[str, ...] = ()
    subnet_size: int = 0


class JoinRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """The request body of `docker swarm join`."""

    listen_addr: str = ""
    advertise_addr: str = ""
    data_path_addr: str = ""
    remote_addrs: tuple[str, ...] = ()
    join_token: str = ""
    availability: str = ""


class UnlockRequest(msgspec.Struct, frozen=True, rename="pascal"):
    """The request body of `docker swarm unlock`."""

    unlock_key: str = ""


DEFAULT_LISTEN_ADDRESS = "0.0.0.0:2377"
"""The listen address that Docker clients send by default."""

DEFAULT_SUBNET_BITS = 24
"""The subnet prefix length that Docker clients send by default."""


def check_data_path(given: InitRequest | JoinRequest) -> None:
    """Raise HttpError if the request sets a separate data path address or port, which stackd doesn't support."""
    port = given.data_path_port if isinstance(given, InitRequest) else 0
    if given.data_path_addr and given.data_path_addr != given.advertise_addr.partition(":")[0]:
        text = "overlay traffic always uses the node's advertise address: set it with --advertise-addr"
        raise HttpError(400, f"{text}, and omit --data-path-addr")
    if port not in (0, NETWORKS_PORT):
        raise HttpError(400, f"overlay traffic always uses port {NETWORKS_PORT}: omit --data-path-port")
