"""Facts about stored and transmitted records, read from their classes: encoding, tags, field order, types, defaults and enum
values.

A record is identified by its top-level package and class (`engine.Task`), so it may move within the package. Fields of
array-like records are recorded with their position, because only the position identifies them in the encoded bytes.
"""

from __future__ import annotations

import enum
import importlib
from collections.abc import Iterator
from typing import Any

from msgspec import NODEFAULT, Struct, inspect, structs

from tests.released.facts import REQUIRES, Fact

FILES = {
    "an entry of the log": "stackd.engine.state.store:Transaction",
    "the head of a snapshot": "stackd.engine.state.store:_SnapshotHead",
    "raft/log-*, START": "stackd.raft.state:_Opening",
    "raft/log-*, MEMBERS": "stackd.raft.membership:Membership",
    "raft/identity.json": "stackd.raft.directory:_IdentityFile",
    "key": "stackd.security.keyfile:KeyFileContents",
    "node.json": "stackd.daemon.state.identity:Identity",
    "tls/authority": "stackd.engine.state.model:CertificateAuthority",
    "sealed_secrets of the authority": "stackd.manager.auth.issuer:_Secrets",
    "agent/*.task": "stackd.agent.tasks.state_store:StoredTask",
    "process/tasks/*/record": "stackd.agent.executor.task_dir:TaskRecord",
    "adopted containers": "stackd.agent.executor.docker.adoption.records:_AdoptionRecords",
    "a move from Swarm": "stackd.agent.executor.docker.adoption.swarm_migration:ServiceMigration",
    "a context": "stackd.api.transport.contexts:Context",
}
"""The record type of each kind of stored data."""

WIRES = {
    "agent to manager": "stackd.api.agent.messages:FromAgent",
    "manager to agent": "stackd.api.agent.messages:FromManager",
    "joiner to manager": "stackd.api.transport.join_protocol:AnyJoinRequest",
    "manager to joiner": "stackd.api.transport.join_protocol:AnyJoinResponse",
    "the first frame between managers": "stackd.raft.peers:Hello",
    "a message between managers": "stackd.raft.message:AnyMessage",
    "an error of a call": "stackd.api.rpc.codec:Failure",
    "whom a manager calls for": "stackd.api.rpc.method:Caller",
}
"""The message types that are sent over the network, other than RPC requests and responses."""

METHODS = (
    "stackd.api.control.methods:METHODS",
    "stackd.api.cluster:CLUSTER_METHODS",
    "stackd.api.node:NODE_METHODS",
    "stackd.api.content:CONTENT_METHODS",
    "stackd.api.directories:DIRECTORY_METHODS",
    "stackd.api.local_images:IMAGE_METHODS",
)

CALLED: dict[str, str] = {}
"""Maps the current name of a renamed record to its name in the previous release, for example {"engine.Run": "engine.Task"}."""


def record_facts() -> Iterator[Fact]:
    """Yield the facts of all stored and transmitted types, including nested records."""
    seen = RecordCollector()
    for what, where in (FILES | WIRES).items():
        yield from seen.typed(what, inspect.type_info(import_object(where)))
    for table in METHODS:
        for method in import_object(table):
            request, response = (seen.name(inspect.type_info(one)) for one in (method.request, method.response))
            yield f"call {method.path}", f"{request} -> {'a stream of ' if method.stream else ''}{response}"
            yield f"call {method.path}, who may", f"persons: {method.needs}, nodes: {method.nodes or 'none'}"
    yield from seen.facts()


def import_object(where: str) -> Any:
    """Import and return the object at `module:name`."""
    module, _, name = where.partition(":")
    return getattr(importlib.import_module(module), name)


class RecordCollector:
    """Formats type names, and collects the records and enums that it meets so that `facts` can describe them."""

    def __init__(self) -> None:
        self._found: dict[str, inspect.StructType | inspect.EnumType | inspect.NamedTupleType] = {}

    def name(self, kind: inspect.Type) -> str:
        match kind:
            case inspect.StructType() | inspect.EnumType() | inspect.NamedTupleType():
                name = recorded_name(kind.cls)
                other = self._found.setdefault(name, kind)
                assert other.cls is kind.cls, f"two records are named {name}: add one of them to CALLED"
                return name
            case inspect.UnionType(types):
                return " or ".join(sorted({self.name(one) if _is_plain(one) else "tagged records" for one in types}))
            case inspect.Metadata(inner):
                return self.name(inner)
            case inspect.VarTupleType(item) | inspect.ListType(item):
                return f"list of ({self.name(item)})"
            case inspect.TupleType(items):
                return f"({', '.join(map(self.name, items))})"
            case inspect.DictType(key, value):
                return f"map of {self.name(key)} to ({self.name(value)})"
            case _:
                return type(kind).__name__.removesuffix("Type").lower()

    def typed(self, subject: str, kind: inspect.Type) -> Iterator[Fact]:
        """Yield the type of `subject`. Each tagged member of a union is a separate fact, so that a later release can add
        members.
        """
        yield subject, self.name(kind)
        while isinstance(kind, inspect.VarTupleType):
            kind = kind.item_type
        for one in kind.types if isinstance(kind, inspect.UnionType) else ():
            if not _is_plain(one):
                yield f"{subject} may be {self.name(one)}", ""

    def facts(self) -> Iterator[Fact]:
        """Yield the facts of every record and enum collected so far, including nested ones."""
        described: set[str] = set()
        while rest := [name for name in self._found if name not in described]:
            for name in rest:
                described.add(name)
                kind = self._found[name]
                yield from _enum(name, kind.cls) if isinstance(kind, inspect.EnumType) else self._record(name, kind)

    def _record(self, name: str, kind: inspect.StructType | inspect.NamedTupleType) -> Iterator[Fact]:
        is_array = not isinstance(kind, inspect.StructType) or kind.array_like
        tag = getattr(kind, "tag", None)
        yield name, ("an array" if is_array else "a map") + (f", tagged {tag}" if tag is not None else "")
        yield f"{name}{REQUIRES}", " ".join(field.encode_name for field in kind.fields if field.required)
        for position, field in enumerate(kind.fields, 1):
            subject = f"{name}.{field.encode_name}"
            if is_array:
                yield f"{name}, field {position}", field.encode_name
            yield from self.typed(subject, field.type)
            if not field.required:
                yield (
                    f"{subject}, by default",
                    _format_default(field.default_factory() if field.default is NODEFAULT else field.default),
                )


def _enum(name: str, kind: type[enum.Enum]) -> Iterator[Fact]:
    for member in kind:
        yield f"{name} {member.value}", member.name


def _is_plain(kind: inspect.Type) -> bool:
    return not (isinstance(kind, inspect.StructType) and kind.tag is not None)


def recorded_name(cls: type) -> str:
    """Return the name of a record or enum in the previous release, as `package.Class`."""
    name = f"{cls.__module__.split('.')[1]}.{cls.__name__.lstrip('_')}"
    return CALLED.get(name, name)


def _format_default(value: Any) -> str:
    """Format a default value. A record shows only its non-default fields, so that a new field doesn't change the text."""
    if isinstance(value, enum.Enum):
        return repr(value.value)
    if isinstance(value, Struct):
        values = ((field, getattr(value, field.name)) for field in structs.fields(value))
        own = ", ".join(f"{field.name}={_format_default(one)}" for field, one in values if one != field.default)
        return f"{recorded_name(type(value)).partition('.')[2]}({own})"
    return repr(value)
