"""The calls of the Control service that are about registries of images: the logins that the cluster keeps for its nodes."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.views import View
from stackd.engine.state.values import UserRole
from stackd.images.logins import RegistryLogin


class RegistryView(View, frozen=True, kw_only=True):
    """A registry that the cluster has a login to. `credentials` says in words what there is."""

    name: str
    user: str
    credentials: tuple[str, ...]
    changed_at: str | None


class Registries(Message, frozen=True, kw_only=True):
    items: tuple[RegistryView, ...]


class LoginRequest(Message, frozen=True, kw_only=True):
    """Pull from a registry with this login from now on, on every node. `check`: if the registry takes it."""

    login: RegistryLogin
    check: bool = True


class LogoutRequest(Message, frozen=True, kw_only=True):
    registry: str


REGISTRIES = Unary("Control.Registries", Empty, Registries, needs=UserRole.VIEWER)
LOG_IN = Unary("Control.LogIn", LoginRequest, RegistryView)
LOG_OUT = Unary("Control.LogOut", LogoutRequest, Empty)

REGISTRY_METHODS = methods_in(globals())
