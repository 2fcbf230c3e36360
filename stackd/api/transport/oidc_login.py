"""Login from a CI job with the job's own OIDC token, used when the CLI's context file has no private key.

The certificate is short-lived, and neither it nor its key is written to a file. A command that runs longer than the certificate
is valid logs in again.

Caching the certificate would put a key on the runner's disk to save one request.
"""

from __future__ import annotations

import asyncio
import http.client
import threading
import time
import urllib.parse
import urllib.request
from collections.abc import Callable, Mapping, Sequence
from itertools import product
from typing import TYPE_CHECKING, Protocol

import msgspec

from stackd.api.transport.addresses import ManagerAddress
from stackd.api.transport.contexts import Context
from stackd.api.transport.join_protocol import OidcLoginRequest, OidcLoginResponse, log_in
from stackd.api.transport.mtls import TlsMaterial
from stackd.base.errors import StackdError, Unavailable
from stackd.security.identity import NodeKey
from stackd.util.http import opener, tls_context

if TYPE_CHECKING:
    from stackd.api.rpc.method import Streaming, Unary
    from stackd.api.transport.client import ResponseStream
    from stackd.api.transport.ssh_tunnel import SshRoute, SshTunnel

TOKEN_VARIABLE = "STACKD_ID_TOKEN"
REQUEST_VARIABLES = ("ACTIONS_ID_TOKEN_REQUEST_URL", "ACTIONS_ID_TOKEN_REQUEST_TOKEN")
"""The variables with which a job of GitHub Actions or Forgejo Actions requests a token."""

RENEW_SHARE = 2 / 3
"""Share of a certificate's lifetime after which the next call logs in again."""

RETRY_SECONDS = 10.0
"""Time for which a login is retried, which covers an election, and the pause after a renewal that failed."""

_REQUEST_SECONDS = 30.0
_MAX_TOKEN_BYTES = 32 * 1024


class _Client(Protocol):
    def call[Q, A](self, method: Unary[Q, A], request: Q) -> A: ...
    def stream[Q, A](self, method: Streaming[Q, A], request: Q) -> ResponseStream[A]: ...
    def close(self) -> None: ...


class _IssuedToken(msgspec.Struct):
    value: str


class OidcSession:
    """The short-lived client certificate that one CLI command gets by logging in to the `managers` (HOST:PORT) with an OIDC
    token, as the user of `context`. Thread-safe.
    """

    def __init__(
        self,
        context: Context,
        managers: Sequence[str],
        environment: Mapping[str, str],
        clock: Callable[[], float] = time.monotonic,
        ssh: SshRoute | None = None,
    ) -> None:
        self._ssh = ssh
        self._context = context
        self._managers = managers
        self._environment = environment
        self._clock = clock
        self._lock = threading.Lock()
        self._material: TlsMaterial | None = None
        self._renew_at = self._expires_at = 0.0

    def material(self) -> TlsMaterial:
        """Return valid credentials, logging in if necessary. Raises StackdError with login.*, or Unavailable."""
        with self._lock:
            if self._material is None or self._clock() >= self._renew_at:
                try:
                    self._material = self._log_in()
                except StackdError:
                    if self._material is None or self._clock() >= self._expires_at:
                        raise
                    self._renew_at = min(self._clock() + RETRY_SECONDS, self._expires_at)
            return self._material

    def _log_in(self) -> TlsMaterial:
        key, started_at = NodeKey.create(), self._clock()
        token = job_token(self._environment, self._context.audience)
        response = self._ask_managers(OidcLoginRequest(user=self._context.name, token=token, request=key.request()))
        self._renew_at = started_at + RENEW_SHARE * response.life_seconds
        self._expires_at = started_at + response.life_seconds - 1  # a certificate's end is rounded down to a second
        return TlsMaterial(response.certificate, key.pem(), response.roots)

    def _ask_managers(self, request: OidcLoginRequest) -> OidcLoginResponse:
        paths: list[tuple[SshTunnel | None, str]] = []
        if self._ssh is not None:
            paths += product(self._ssh.tunnels(), self._ssh.addresses(self._managers))
        paths += [(None, address) for address in self._managers]
        roots = self._context.roots.encode()
        deadline = time.monotonic() + RETRY_SECONDS
        while True:
            failures = []
            for tunnel, address in paths:
                try:
                    if tunnel is not None:
                        tunnel.open()
                    return asyncio.run(log_in(ManagerAddress.parse(address).joiners, roots, request, tunnel))
                except Unavailable as error:
                    failures.append(error)
            if time.monotonic() > deadline:
                raise failures[0]
            time.sleep(0.5)


class RenewingDaemon:
    """A daemon client that connects again whenever the OIDC login has renewed its client certificate. Implements
    `invocation.Daemon`.

    Earlier connections stay open for their streams, which the manager ends when their certificate expires.
    """

    def __init__(self, session: OidcSession, connect: Callable[[TlsMaterial], _Client]) -> None:
        self._session = session
        self._connect = connect
        self._lock = threading.Lock()
        self._clients: dict[TlsMaterial, _Client] = {}
        self._current()

    def call[Q, A](self, method: Unary[Q, A], request: Q) -> A:
        return self._current().call(method, request)

    def stream[Q, A](self, method: Streaming[Q, A], request: Q) -> ResponseStream[A]:
        return self._current().stream(method, request)

    def close(self) -> None:
        for client in list(self._clients.values()):
            client.close()

    def _current(self) -> _Client:
        material = self._session.material()
        with self._lock:
            if material not in self._clients:
                self._clients[material] = self._connect(material)
            return self._clients[material]


def job_token(environment: Mapping[str, str], audience: str) -> str:
    """Return the CI job's OIDC token: the one in $STACKD_ID_TOKEN, or else a new one from the CI system.

    Raises StackdError with login.token.missing or login.token.unavailable.
    """
    url, secret = (environment.get(name, "") for name in REQUEST_VARIABLES)
    token = environment.get(TOKEN_VARIABLE, "").strip() or (_request_token(url, secret, audience) if url and secret else "")
    if not token:
        hint = (
            f"set ${TOKEN_VARIABLE} to a token with the audience {audience} (GitLab: `id_tokens`), or let the job request one "
            "(GitHub: `permissions: id-token: write`; Forgejo: `enable-openid-connect: true`)"
        )
        raise StackdError(
            "login.token.missing",
            "cannot log in: the context file has no private key, and the CI job has no OIDC token",
            hint=hint,
        )
    if len(token) > _MAX_TOKEN_BYTES or not token.isascii():
        raise StackdError("login.token.missing", "cannot log in: the job's OIDC token is not a JSON Web Token")
    return token


def _request_token(url: str, secret: str, audience: str) -> str:
    address = f"{url}{'&' if '?' in url else '?'}{urllib.parse.urlencode({'audience': audience})}"
    client = opener(tls=tls_context(), use_proxy=True)
    try:
        request = urllib.request.Request(address, headers={"Authorization": f"Bearer {secret.strip()}", "User-Agent": "stackd"})
        with client.open(request, timeout=_REQUEST_SECONDS) as response:
            return msgspec.json.decode(response.read(2 * _MAX_TOKEN_BYTES), type=_IssuedToken).value
    except (OSError, ValueError, http.client.HTTPException, msgspec.DecodeError) as error:
        message = f"cannot request an OIDC token from ${REQUEST_VARIABLES[0]}: {str(error).replace(secret, '...')}"
        raise StackdError("login.token.unavailable", message, hint="run the CI job again") from error
