"""Control service methods for the image registry logins that the cluster stores for its nodes."""

from __future__ import annotations

from stackd.api.rpc.method import Empty, Message, Unary, methods_in
from stackd.api.views import View
from stackd.engine.state.values import UserRole
from stackd.images.logins import RegistryLogin


class RegistryView(View, frozen=True, kw_only=True):
    """A registry that the cluster has a login for. `credentials` describes the stored credentials without revealing them."""

    name: str
    user: str
    credentials: tuple[str, ...]
    changed_at: str | None


class Registries(Message, frozen=True, kw_only=True):
    items: tuple[RegistryView, ...]


class LoginRequest(Message, frozen=True, kw_only=True):
    """Request to store a registry login that all nodes use for pulls. With `check`, it is stored only if the registry accepts
    it.
    """

    login: RegistryLogin
    check: bool = True


class LogoutRequest(Message, frozen=True, kw_only=True):
    registry: str


REGISTRIES = Unary("Control.Registries", Empty, Registries, needs=UserRole.VIEWER)
LOG_IN = Unary("Control.LogIn", LoginRequest, RegistryView)
LOG_OUT = Unary("Control.LogOut", LogoutRequest, Empty)

REGISTRY_METHODS = methods_in(globals())
