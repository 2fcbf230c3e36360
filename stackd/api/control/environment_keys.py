"""Control service methods for the keys of environments."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_BY_HANDLER
from stackd.api.views import FileKeyView, View
from stackd.engine.state.values import UserRole


class EnvironmentKeyView(View, frozen=True, kw_only=True):
    """The public keys of an environment, newest first, and who may use them. A limited user sees only its own binding."""

    name: str
    keys: tuple[FileKeyView, ...]
    sources: tuple[str, ...] = ()
    users: tuple[str, ...] = ()


class EnvironmentKeys(Message, frozen=True, kw_only=True):
    items: tuple[EnvironmentKeyView, ...]
    recovery: tuple[FileKeyView, ...] = ()


class AddEnvironmentKeyRequest(Message, frozen=True, kw_only=True):
    """Request to import the private key `identity`, or to generate one. With `only_first`, an existing key stays current."""

    name: str
    identity: str = ""
    only_first: bool = False

    def __repr__(self) -> str:
        return f"AddEnvironmentKeyRequest(name={self.name!r})"


class BindKeyRequest(Message, frozen=True, kw_only=True):
    """Request to let sources and users use the files that are encrypted for an environment or, with `unbind`, to end that."""

    name: str
    sources: tuple[str, ...] = ()
    users: tuple[str, ...] = ()
    unbind: bool = False


ENVIRONMENT_KEYS = Unary("Control.EnvironmentKeys", Empty, EnvironmentKeys, needs=UserRole.VIEWER, scope=CHECKED_BY_HANDLER)
ADD_ENVIRONMENT_KEY = Unary("Control.AddEnvironmentKey", AddEnvironmentKeyRequest, EnvironmentKeys)
BIND_KEY = Unary("Control.BindKey", BindKeyRequest, EnvironmentKeys)

ENVIRONMENT_KEY_METHODS = methods_in(globals())
