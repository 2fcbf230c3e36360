"""What a call is: one value says its name, what is asked and answered, who may make it and who answers it.

Clients make a call by this value, a handler is found by it (`api.rpc.router`), and what the wire and the metrics call it is written
in it. So a call that is new takes a definition, a handler, and whoever makes it.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Generic, TypeVar

import msgspec

from stackd.base.records import Record
from stackd.engine.state.values import Principal, Role, UserRole

CALL_SECONDS = 60.0
"""How long a call may take before whoever answers it counts as stuck."""


class Message(msgspec.Struct, frozen=True, kw_only=True):
    """Base of requests and responses: maps on the wire, so that either side may be newer."""


class Empty(Message, frozen=True, kw_only=True):
    pass


class Caller(Record):
    """Who calls: filled in by the door, never by the client. `role` is how far a person's certificate and record both reach;
    whoever is no person from afar may do everything that the call does."""

    principal: Principal
    role: UserRole = UserRole.ADMIN
    node_role: Role | None = None
    """What a node's certificate says that it is."""
    address: str = ""
    """Where the call came from; "" for this machine."""
    carried: bool = False
    """Whether another manager has carried the call here. It has looked at the certificate."""

    @property
    def sees_values(self) -> bool:
        """Whether the caller is shown values that are often passwords."""
        return self.role.allows(UserRole.DEPLOYER)


Q = TypeVar("Q")
A = TypeVar("A")


@dataclass(frozen=True, slots=True, eq=False)
class Method(Generic[Q, A]):
    """A call, `Unary` or `Streaming`. `full_name` is its service and its name in there, `Control.Scale`. `local` ones are about
    the daemon that is asked; all others are answered by the manager that leads.

    `needs` is the least role of a person from afar who may call it, `nodes` that of a node that may do so in its own name,
    and then no person may (None: no node). Whoever can open the daemon's unix socket may call everything."""

    full_name: str
    request: type[Q]
    response: type[A]
    needs: UserRole = UserRole.ADMIN
    nodes: Role | None = None
    local: bool = False
    timeout_seconds: float = CALL_SECONDS
    stream: ClassVar[bool] = False

    @property
    def service(self) -> str:
        return self.full_name.partition(".")[0]

    @property
    def name(self) -> str:
        return self.full_name.partition(".")[2]

    @property
    def path(self) -> str:
        """Where gRPC finds it."""
        return f"/stackd.v1.{self.service}/{self.name}"


AnyMethod = Method[Any, Any]


class Unary(Method[Q, A]):
    """Answers with one `response`."""

    __slots__ = ()


class Streaming(Method[Q, A]):
    """Answers with a sequence of `response`, for as long as that takes."""

    __slots__ = ()
    stream = True


def methods_in(module: Mapping[str, object]) -> tuple[AnyMethod, ...]:
    """The methods that a module defines, given its `globals()`."""
    return tuple(value for value in module.values() if isinstance(value, Method))
