"""RPC method definitions. One value gives a method's name, its request and response types, who may call it, and where it is
handled.

Clients call a method through this value, the router finds its handler by it (`api.rpc.router`), and it supplies the name used
on the wire and in metrics. A new RPC therefore needs only a definition, a handler and a caller.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, ClassVar

import msgspec

from stackd.api.rpc.scope import Scope
from stackd.base.records import Record
from stackd.base.time import Instant
from stackd.engine.state.values import Principal, Role, UserRole
from stackd.engine.state.values.user_limits import StackLimit

CALL_SECONDS = 60.0
"""Default timeout of a unary call."""


class Message(msgspec.Struct, frozen=True, kw_only=True):
    """Base class of RPC requests and responses. They are encoded as maps by field name, so that client and server may be
    different versions.
    """


class Empty(Message, frozen=True, kw_only=True):
    pass


class Caller(Record):
    """The authenticated caller of an RPC, filled in by the server and never by the client. For a remote user, `role` is the
    less privileged of the roles in the certificate and in the cluster's user record. Nodes and local callers are not limited by
    `role`.
    """

    principal: Principal
    role: UserRole = UserRole.ADMIN
    node_role: Role | None = None
    """The role in the certificate, if the caller is a node."""
    address: str = ""
    """The caller's network address, or "" for a local call."""
    carried: bool = False
    """True if another manager forwarded the call. That manager has already verified the certificate."""
    generation: int = 0
    """The generation of the user's account that the credential was issued for, which tells it apart from an earlier account
    with the same name. It is 0 for callers without such a credential.
    """
    limit: StackLimit | None = None
    """The stacks that the user is limited to, if any."""
    expires_at: Instant = Instant(0)
    """The end of the user certificate's validity, or 0 if this manager has not seen the certificate."""
    root: str = ""
    """The key ID of the root CA that signed the user certificate, or "" if this manager has not seen the certificate."""
    forwarded_expiry: Instant = Instant(0)
    """The `expires_at` that the forwarding manager has seen, and enforces."""
    sign_in: str = ""
    """The ID of the stored dashboard session that makes the call, if any."""

    @property
    def sees_values(self) -> bool:
        """Return True if the caller's role (deployer or admin) may see values that often contain passwords, such as environment
        variables.
        """
        return self.role.allows(UserRole.DEPLOYER)


@dataclass(frozen=True, slots=True, eq=False)
class Method[Q, A]:
    """An RPC method, either `Unary` or `Streaming`. `full_name` is the service and method name, such as `Control.Scale`. The
    receiving daemon handles `local` methods, and the leader handles all others.

    `needs` is the minimum role of a remote user. `nodes` is the minimum role of a node calling on its own behalf; if it is set,
    users can't call the method, and if it is None, nodes can't. Any process that can open the daemon's Unix socket may call
    every method. A user who is limited to some stacks may call the method only if the method has a `scope`, which says how to
    check that limit. With `is_exec`, a limited deployer who has the grant `--exec` may call it whatever it `needs`.
    """

    full_name: str
    request: type[Q]
    response: type[A]
    needs: UserRole = UserRole.ADMIN
    nodes: Role | None = None
    local: bool = False
    timeout_seconds: float = CALL_SECONDS
    scope: Scope | None = None
    is_exec: bool = False
    stream: ClassVar[bool] = False

    @property
    def service(self) -> str:
        return self.full_name.partition(".")[0]

    @property
    def name(self) -> str:
        return self.full_name.partition(".")[2]

    @property
    def path(self) -> str:
        """Return the method's gRPC path."""
        return f"/stackd.v1.{self.service}/{self.name}"


AnyMethod = Method[Any, Any]


class Unary[Q, A](Method[Q, A]):
    """An RPC method that returns one `response`."""

    __slots__ = ()


class Streaming[Q, A](Method[Q, A]):
    """An RPC method that returns a stream of `response` messages, with no timeout."""

    __slots__ = ()
    stream = True


def methods_in(module: Mapping[str, object]) -> tuple[AnyMethod, ...]:
    """Return the RPC methods that a module defines, given its `globals()`."""
    return tuple(value for value in module.values() if isinstance(value, Method))
