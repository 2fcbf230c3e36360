"""Login without a stored key: exchanges a CI job's OIDC token for a short-lived user certificate, and audits the attempt."""

from __future__ import annotations

import asyncio
import logging
from collections import Counter
from collections.abc import Callable
from typing import TYPE_CHECKING

from stackd.api.transport.join_protocol import OidcLoginRequest, OidcLoginResponse
from stackd.base.errors import Refused
from stackd.base.time import MINUTE, SECOND, Duration
from stackd.engine.admit.inputs import RecordAction
from stackd.engine.state.values import Principal, PrincipalKind
from stackd.engine.state.values.user_limits import OidcBinding
from stackd.engine.state.view import View
from stackd.manager.auth.issuer import Issuer
from stackd.manager.auth.issuer_keys import IssuerKeys
from stackd.manager.core.interfaces import Submit
from stackd.manager.core.reply import accepted

if TYPE_CHECKING:
    from stackd.security.id_tokens import Claims, InvalidToken

log = logging.getLogger(__name__)

CERTIFICATE_LIFETIME = Duration(15 * MINUTE)

REFUSALS_PER_MINUTE = 20
"""Maximum number of refused logins that are audited per user and minute. Tokens without a valid signature are counted
separately. Anybody can send them, and they must not fill the log.
"""

_ANONYMOUS = Principal(kind=PrincipalKind.CERTIFICATE, name="(anonymous)")
"""The sender of a refused token in the audit log. No user can have this name, so refusals displace no user's entries."""


class OidcLogin:
    """The leader's handler of logins with an OIDC token. The audience of a token must be the cluster's ID."""

    def __init__(self, view: Callable[[], View], submit: Submit, issuer: Issuer) -> None:
        self._view = view
        self._submit = submit
        self._issuer = issuer
        self._keys = IssuerKeys()
        self._minute = 0
        self._refusals: Counter[tuple[str, bool]] = Counter()

    async def log_in(self, request: OidcLoginRequest) -> OidcLoginResponse:
        """Issue a user certificate in exchange for a valid OIDC token. Raises Refused("login.refused"), or StackdError with
        login.issuer.unreachable or security.request.bad.
        """
        from stackd.security.id_tokens import InvalidToken, describe_job  # lazy: most managers never need it

        user = self._view().users.get(request.user)
        if user is None or user.oidc is None:
            raise _refused(request, "no user of that name is set up for OIDC login")
        try:
            claims = await self._verify(request.token, user.oidc)
        except InvalidToken as error:
            await self._audit_refusal(request, error, describe_job(error.claims) if error.claims is not None else "")
            raise _refused(request, f"the token was refused, because {error}") from error
        if self._view().users.get(user.name) != user:
            raise _refused(request, "the user's settings changed during the login")
        certificate = self._issuer.issue_login(request.request, user, CERTIFICATE_LIFETIME)
        principal = Principal(kind=PrincipalKind.CERTIFICATE, name=user.name)
        message = f"logged in from {request.peer} for {describe_job(claims)}"
        accepted(await self._submit(RecordAction(kind="user.login", subject=user.name, message=message, principal=principal)))
        return OidcLoginResponse(certificate=certificate, roots=self._issuer.roots, life_seconds=CERTIFICATE_LIFETIME // SECOND)

    async def _verify(self, token: str, binding: OidcBinding) -> Claims:
        """Verify an OIDC token and return its claims. If no cached key has signed it, fetch the issuer's keys again, because
        they may have been rotated.
        """
        from stackd.security.id_tokens import InvalidToken, check_issuer, verify_token

        audience = self._issuer.row.cluster
        check_issuer(token, binding.issuer)
        try:
            return verify_token(token, self._keys.cached(binding.issuer), binding, audience)
        except InvalidToken as error:
            if error.claims is not None:
                raise
        return verify_token(token, await self._keys.fetch(binding.issuer), binding, audience)

    async def _audit_refusal(self, request: OidcLoginRequest, error: InvalidToken, job: str) -> None:
        reason = "; ".join(filter(None, (str(error), error.detail, job and f"issued for {job}")))
        log.warning("login refused: who=%s from=%s reason=%s", request.user, request.peer, reason)
        if (minute := int(asyncio.get_running_loop().time() // 60)) != self._minute:
            self._minute, self._refusals = minute, Counter()
        self._refusals[request.user, bool(job)] += 1
        if self._refusals[request.user, bool(job)] <= REFUSALS_PER_MINUTE:
            message = f"token from {request.peer} refused: {reason}"
            await self._submit(
                RecordAction(kind="user.login_refused", subject=request.user, message=message, principal=_ANONYMOUS)
            )


def _refused(request: OidcLoginRequest, reason: str) -> Refused:
    hint = "ask a cluster admin to check the user in `stackd user ls` and the refused login in `stackd events --audit`"
    return Refused("login.refused", f"cannot log in as {request.user[:64]!r}: {reason}", hint=hint)
