"""Content digests: the first 32 hexadecimal characters of a SHA-256 hash.

A spec's digest covers its fields by name and omits those with default values. A later version with more fields therefore
computes the same digest for an old spec, and upgrading replaces no tasks.
"""

from __future__ import annotations

import hashlib
from functools import cache
from typing import Any

import msgspec

from stackd.base.ids import BlobDigest, SpecDigest
from stackd.base.records import Record
from stackd.spec.stack import EVERY_IPV4, Placement, TaskSpec

_LENGTH = 32


def spec_digest(spec: TaskSpec) -> SpecDigest:
    """Return the digest that identifies a task spec. Equivalent specs have the same digest."""
    return SpecDigest(hashlib.sha256(_encode(_named(spec))).hexdigest()[:_LENGTH])


_encode = msgspec.json.Encoder().encode


@cache
def _fields(kind: type[Record]) -> tuple[tuple[str, Any], ...]:
    """Return the names and defaults of a struct's fields, so that fields at their default can be left out of a hash. A required
    field gets a sentinel default that equals no real value.
    """
    return tuple((field.name, field.default) for field in msgspec.structs.fields(kind))


def _named(value: Any) -> Any:
    """Convert each struct in `value`, recursively, to a dict of its non-default fields. Hashing this form keeps a spec's digest
    the same when later versions add fields.
    """
    if isinstance(value, Record):
        return {name: _named(present) for name, default in _fields(type(value)) if (present := getattr(value, name)) != default}
    if isinstance(value, tuple):
        return [_named(item) for item in value]
    return value


def blob_digest(data: bytes) -> BlobDigest:
    """Return the digest that identifies a config's content."""
    return BlobDigest(hashlib.sha256(data).hexdigest()[:_LENGTH])


def without_placement(spec: TaskSpec) -> TaskSpec:
    """Return `spec` without its placement rules, for comparing task specs: if only those rules changed, a task whose node still
    satisfies them is kept (semantics 8).

    A published port's host IP of 0.0.0.0 is cleared too, because earlier stackd versions stored it as no address. That
    difference takes effect only when the task is next replaced.
    """
    ports = tuple(msgspec.structs.replace(port, host_ip="") if port.host_ip == EVERY_IPV4 else port for port in spec.ports)
    return msgspec.structs.replace(spec, placement=Placement(), ports=ports)
