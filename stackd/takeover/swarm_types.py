"""Types for Swarm's API responses (Docker Engine API 1.41), limited to the fields that a stack file can express.

The API omits empty values or sends null, and both map to the default here. A service's spec is in `spec.docker.swarm`.
"""

from __future__ import annotations

from typing import Any

import msgspec

from stackd.base.errors import StackdError
from stackd.spec.docker.api_object import ApiObject
from stackd.spec.docker.swarm import Driver, Labels, ServiceSpec

RawJson = Any
"""Decoded JSON that has not been validated yet."""


def decode_response[T](raw: RawJson, form: type[T]) -> T:
    """Convert Docker Engine's JSON to the type `form`. Raises StackdError `cli.import.answer` if it does not match."""
    try:
        return msgspec.convert(_without_null(raw), form)
    except msgspec.ValidationError as error:
        raise StackdError("cli.import.answer", f"unexpected response from Docker: {error}") from error


def _without_null(raw: RawJson) -> RawJson:
    if isinstance(raw, dict):
        return {key: _without_null(value) for key, value in raw.items() if value is not None}
    return [_without_null(value) for value in raw] if isinstance(raw, list) else raw


class Service(ApiObject, frozen=True):
    id: str = msgspec.field(name="ID")
    spec: ServiceSpec


class Pool(ApiObject, frozen=True):
    subnet: str = ""
    gateway: str = ""
    ip_range: str = msgspec.field(name="IPRange", default="")


class Ipam(ApiObject, frozen=True):
    driver: str = "default"
    options: Labels = msgspec.field(default_factory=dict)
    config: tuple[Pool, ...] = ()


class Network(ApiObject, frozen=True):
    id: str
    name: str
    driver: str = ""
    internal: bool = False
    attachable: bool = False
    enable_ipv6: bool = msgspec.field(name="EnableIPv6", default=False)
    ipam: Ipam = msgspec.field(name="IPAM", default=Ipam())
    options: Labels = msgspec.field(default_factory=dict)
    labels: Labels = msgspec.field(default_factory=dict)


class ObjectSpec(ApiObject, frozen=True):
    """The spec of a config or secret. The API never returns a secret's data."""

    name: str
    labels: Labels = msgspec.field(default_factory=dict)
    data: bytes = b""
    templating: Driver = Driver()
    driver: Driver = Driver()


class Object(ApiObject, frozen=True):
    id: str = msgspec.field(name="ID")
    spec: ObjectSpec


class Cluster(ApiObject, frozen=True):
    default_addr_pool: tuple[str, ...] = ()
    subnet_size: int = 24


class Swarm(msgspec.Struct, frozen=True, kw_only=True):
    """Everything fetched from a swarm for an import.

    `places` maps service names to the hosts that run them. `values` maps secret names to their data, or is None if that was not
    requested.
    """

    services: tuple[Service, ...]
    networks: tuple[Network, ...] = ()
    configs: tuple[Object, ...] = ()
    cluster: Cluster = Cluster()
    places: dict[str, tuple[str, ...]] = {}
    values: dict[str, bytes] | None = None
