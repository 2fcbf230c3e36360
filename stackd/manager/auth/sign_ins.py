"""Creates, lists and revokes the dashboard's sign-ins.

A link's code and a session's cookie are tokens of the form `ID.SECRET`, of which the cluster stores only a digest.
"""

from __future__ import annotations

import hashlib
import hmac
import secrets

from stackd.api.control.sign_ins import (
    CREATE_SIGN_IN,
    INVITATION_SECONDS,
    OWN_LINK_SECONDS,
    REVOKE_SIGN_INS,
    SIGN_INS,
    USE_SIGN_IN,
    CreateSignInRequest,
    SessionStarted,
    SignInLink,
    SignIns,
    SignInsRequest,
    SignInView,
    UseSignInRequest,
)
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.views import rfc3339
from stackd.base.errors import NotFound, Refused
from stackd.base.time import DAY, SECOND, Duration, Instant, after
from stackd.engine.admit.inputs import CreateSignIn, RevokeSignIns, UseSignIn
from stackd.engine.state.model import User
from stackd.engine.state.model.sign_ins import SignIn
from stackd.engine.state.routes.lookups import dashboard_origins
from stackd.engine.state.values import Principal, PrincipalKind, UserRole
from stackd.engine.state.view import View
from stackd.manager.core.writer import Writer

STAY_MAX = 3650 * DAY
"""Longer sessions are cut to this time, which is more than any browser keeps a cookie."""


def new_token(id: str) -> str:
    return f"{id}.{secrets.token_urlsafe(24)}"


def token_id(token: str) -> str:
    """Return the ID of the sign-in that a token names, or "" for other text."""
    return token.rpartition(".")[0]


def token_digest(token: str) -> bytes:
    return hashlib.sha256(token.encode(errors="replace")).digest()


def session_of(view: View, cookie: str, now: Instant) -> SignIn | None:
    """Return the valid session that has this cookie, if any. The code of an unused link is no cookie."""
    found = view.sign_ins.get(token_id(cookie))
    if found is None or not found.used_at or found.until <= now:
        return None
    return found if hmac.compare_digest(found.digest, token_digest(cookie)) else None


def user_named(view: View, name: str) -> User:
    """Return a user. Raises NotFound("cluster.user.unknown")."""
    if (user := view.users.get(name)) is None:
        hint = f"create the user with `stackd user add {name} --role ROLE`"
        raise NotFound("cluster.user.unknown", f'user "{name}" not found', hint=hint)
    return user


class SignInHandlers:
    """The leader's handlers of the sign-in RPCs."""

    def __init__(self, writer: Writer) -> None:
        self._writer = writer

    @handles(CREATE_SIGN_IN)
    async def create(self, request: CreateSignInRequest, caller: Caller) -> SignInLink:
        """Create a link. One for the caller grants no more than the caller's certificate, and for no longer."""
        if request.user and caller.role is not UserRole.ADMIN:
            message = f"{caller.principal.name} has the role {caller.role}, and an invitation needs admin"
            raise Refused("api.access.denied", message, hint="run `stackd ui login` to sign in yourself")
        if not request.stay_seconds > 0:
            raise Refused("spec.value.range", "cannot create a sign-in link: the session must last longer than 0")
        view, is_own = self._writer.view, not request.user
        if not (origin := request.origin or next(iter(dashboard_origins(view)), "")):
            hint = "run `stackd cluster update --dashboard HOST`, or `stackd ui` to open the dashboard locally"
            raise Refused("daemon.ui.none", "cannot create a sign-in link: the dashboard has no host name", hint=hint)
        user = self._own_user(caller) if is_own else user_named(view, request.user)
        code = new_token(secrets.token_hex(6))
        link = SignIn(
            id=token_id(code),
            digest=token_digest(code),
            user=user.name,
            generation=user.generation,
            max_role=caller.role,
            created_by=caller.principal,
            until=after(self._writer.deadline_time(), (OWN_LINK_SECONDS if is_own else INVITATION_SECONDS) * SECOND),
            stay_ns=Duration(int(min(request.stay_seconds * SECOND, STAY_MAX))),
            not_after=(caller.expires_at or caller.forwarded_expiry) if is_own else Instant(0),
        )
        await self._writer.execute(CreateSignIn(link=link, principal=caller.principal))
        return SignInLink(id=link.id, url=f"{origin}/#{code}", user=user.name, role=user.role.within(link.max_role).value)

    @handles(USE_SIGN_IN)
    async def use(self, request: UseSignInRequest, caller: Caller) -> SessionStarted:
        """Exchange a link for a session. Anybody can send a wrong code, so it is refused before it reaches the engine."""
        writer = self._writer
        link = writer.view.sign_ins.get(request.id)
        if link is None or not hmac.compare_digest(link.digest, request.code_digest):
            raise NotFound("dashboard.sign_in.unknown", "this link has expired or was already used")
        user = Principal(kind=PrincipalKind.CERTIFICATE, name=link.user)
        await writer.execute(
            UseSignIn(id=link.id, cookie_digest=request.cookie_digest, principal=user, address=request.address)
        )
        return SessionStarted(seconds=link.stay_ns / SECOND, index=writer.applied.index)

    @handles(SIGN_INS)
    async def select(self, request: SignInsRequest, caller: Caller) -> SignIns:
        view, now, name = self._writer.view, self._writer.deadline_time(), request.user
        if caller.role is not UserRole.ADMIN:
            if name not in ("", caller.principal.name):
                raise Refused("api.access.denied", f"only an admin may access the sign-ins of {name}")
            name = caller.principal.name
        elif name and name not in view.users:
            raise NotFound("cluster.user.unknown", f'user "{name}" not found', hint="run `stackd user ls`")
        found = {one.id: one for one in view.sign_ins.values() if one.until > now and name in ("", one.user)}
        if unknown := [id for id in request.ids if id not in found]:
            raise NotFound("dashboard.sign_in.unknown", f'sign-in "{unknown[0]}" not found', hint="run `stackd ui ls`")
        selected = sorted((found[id] for id in set(request.ids or found)), key=lambda one: (one.user, one.used_at, one.id))
        return SignIns(items=tuple(_sign_in_view(view, one) for one in selected))

    @handles(REVOKE_SIGN_INS)
    async def revoke(self, request: SignInsRequest, caller: Caller) -> SignIns:
        found = await self.select(request, caller)
        await self._writer.execute(RevokeSignIns(ids=tuple(one.id for one in found.items), principal=caller.principal))
        return found

    def _own_user(self, caller: Caller) -> User:
        if caller.principal.kind is not PrincipalKind.CERTIFICATE:
            hint = "add `--context NAME`, or run `stackd ui invite USER`"
            raise Refused("dashboard.sign_in.no_user", "cannot sign in: the local socket is not a cluster user", hint=hint)
        return user_named(self._writer.view, caller.principal.name)


def _sign_in_view(view: View, one: SignIn) -> SignInView:
    return SignInView(
        id=one.id,
        user=one.user,
        role=user_named(view, one.user).role.within(one.max_role).value,
        created_by=str(one.created_by),
        signed_in_at=rfc3339(one.used_at),
        expires_at=rfc3339(one.until),
        address=one.address,
    )
