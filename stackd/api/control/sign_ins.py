"""RPCs for the sign-ins of the shared dashboard. A user may create, list and revoke their own, and an admin everybody's."""

from __future__ import annotations

from stackd.api.rpc.method import Message, Unary, methods_in
from stackd.api.rpc.scope import CHECKED_BY_HANDLER
from stackd.api.views import View
from stackd.engine.state.values import Role, UserRole

INVITATION_SECONDS = 3600
"""Lifetime of an unused invitation, which allows time to deliver it."""

OWN_LINK_SECONDS = 300
"""Lifetime of an unused link that a user has made for their own browser."""


class CreateSignInRequest(Message, frozen=True, kw_only=True):
    """Request for a link that signs in `user`, or else the caller. It leads to `origin`, or else to the cluster's dashboard."""

    stay_seconds: float
    user: str = ""
    origin: str = ""


class SignInLink(Message, frozen=True, kw_only=True):
    """A one-time link. The repr omits the URL."""

    id: str
    url: str
    user: str
    role: str

    def __repr__(self) -> str:
        return f"SignInLink(id={self.id!r})"


class UseSignInRequest(Message, frozen=True, kw_only=True):
    """A manager's request to exchange a link for a session. Neither the code nor the cookie leaves that manager."""

    id: str
    code_digest: bytes
    cookie_digest: bytes
    address: str = ""


class SessionStarted(Message, frozen=True, kw_only=True):
    """The lifetime of a new session, and an index of the Raft log at which it is stored."""

    seconds: float
    index: int


class SignInsRequest(Message, frozen=True, kw_only=True):
    """Selects sign-ins by ID and by user. Without either, it selects all that the caller may see."""

    ids: tuple[str, ...] = ()
    user: str = ""


class SignInView(View, frozen=True, kw_only=True):
    """A browser session or, without `signed_in_at`, an unused link. `role` is the one that it has now."""

    id: str
    user: str
    role: str
    created_by: str
    signed_in_at: str | None
    expires_at: str | None
    address: str


class SignIns(Message, frozen=True, kw_only=True):
    items: tuple[SignInView, ...]


CREATE_SIGN_IN = Unary("Control.CreateSignIn", CreateSignInRequest, SignInLink, needs=UserRole.VIEWER, scope=CHECKED_BY_HANDLER)
USE_SIGN_IN = Unary("Control.UseSignIn", UseSignInRequest, SessionStarted, nodes=Role.MANAGER)
SIGN_INS = Unary("Control.SignIns", SignInsRequest, SignIns, needs=UserRole.VIEWER, scope=CHECKED_BY_HANDLER)
REVOKE_SIGN_INS = Unary("Control.RevokeSignIns", SignInsRequest, SignIns, needs=UserRole.VIEWER, scope=CHECKED_BY_HANDLER)

SIGN_IN_METHODS = methods_in(globals())
