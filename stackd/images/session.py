"""Blocking HTTP requests to one server of the registry API: authentication, redirects and errors.

Tokens are kept by origin. A redirect within a registry keeps its token, a redirect to blob storage carries none, and a redirect
to another registry authenticates there with that registry's own credentials.
"""

from __future__ import annotations

import http.client
import json
import re
import ssl
import urllib.error
import urllib.parse
import urllib.request
from http import HTTPStatus
from pathlib import Path
from typing import Any

from stackd.base.errors import Retry, StackdError
from stackd.images.credentials import RegistryCredentials, find_credentials, registry_tls_context
from stackd.images.endpoints import DAEMON_CONFIG, Endpoint, is_loopback
from stackd.images.logins import RegistryLogin
from stackd.images.rate_limit import RateLimitError
from stackd.images.reference import ImageReference
from stackd.images.rejected_login import NODE_CREDENTIALS, RejectedLoginError
from stackd.util.http import follow_redirects, may_lead_to, opener, origin_of, retry_after_seconds

DENIED = "image.registry.denied"
MISSING = "image.registry.missing"

_MANIFEST_MEDIA_TYPES = ", ".join(
    (
        "application/vnd.oci.image.index.v1+json",
        "application/vnd.oci.image.manifest.v1+json",
        "application/vnd.docker.distribution.manifest.list.v2+json",
        "application/vnd.docker.distribution.manifest.v2+json",
    )
)
_MAX_JSON_BYTES = 1 << 20
_MAX_REASON_LENGTH = 300


class RegistrySession:
    """Requests for the image `reference` at one endpoint. `login` is the cluster's login for that endpoint, and `folder` the
    node's Docker configuration directory. `credentials` replace those of both. All methods raise StackdError with
    image.registry.*.
    """

    def __init__(
        self,
        endpoint: Endpoint,
        reference: ImageReference,
        folder: Path,
        login: RegistryLogin | None,
        timeout_seconds: float,
        credentials: RegistryCredentials | None = None,
    ) -> None:
        self.endpoint = endpoint
        self._reference = reference
        self._folder = folder
        self._timeout_seconds = timeout_seconds
        self._url = endpoint.url
        self._credentials = credentials or find_credentials(endpoint.name, folder, login)
        self._authorizations: dict[tuple[str, str], str] = {}
        authority = login.authority if login is not None else ""
        self._tls = registry_tls_context(endpoint.name, folder, authority, is_insecure=endpoint.is_insecure)

    def request(self, path: str, *, method: str = "GET", start: int = 0) -> Any:
        """Request `/v2/PATH` and return the response. `start` is the first byte of a Range request."""
        base = self._url
        headers = {"Accept": _MANIFEST_MEDIA_TYPES, "User-Agent": "stackd"} | ({"Range": f"bytes={start}-"} if start else {})
        try:
            request = urllib.request.Request(f"{base}/v2/{path}", headers=headers, method=method)
            return follow_redirects(self._open_authorized, request, allows_plain=self.endpoint.is_insecure)
        except urllib.error.HTTPError as http_error:
            with http_error:
                raise self._convert_http_error(http_error) from http_error
        except (OSError, http.client.HTTPException, ValueError) as error:
            if not (base.startswith("https://") and self._allows_plain_http(error)):
                raise self.unreachable(error) from error
        self._url = base.replace("https://", "http://", 1)
        try:
            return self.request(path, method=method, start=start)
        except StackdError:
            self._url = base  # the failure of HTTPS may have been a transient one
            raise

    def _allows_plain_http(self, error: Exception) -> bool:
        """Return True if a failed HTTPS request may be repeated without TLS. As in Docker, that applies to insecure registries,
        and to a loopback registry that doesn't speak TLS.
        """
        return self.endpoint.is_insecure or (is_loopback(self.endpoint.name) and _lacks_tls(error))

    def _open_authorized(self, request: urllib.request.Request) -> Any:
        """Send a request with the token of its origin. After a 401, get a new token and send it once more."""
        origin = origin_of(request.full_url)
        if known := self._authorizations.get(origin):
            request.add_unredirected_header("Authorization", known)
        try:
            return self._open(request)
        except urllib.error.HTTPError as http_error:
            if http_error.code != HTTPStatus.UNAUTHORIZED:
                raise
            with http_error:
                challenge = ", ".join(http_error.headers.get_all("WWW-Authenticate", []))
        self._authorizations[origin] = authorization = self._authorize(request.full_url, challenge)
        again = urllib.request.Request(request.full_url, headers=request.headers, method=request.method)
        again.add_unredirected_header("Authorization", authorization)
        return self._open(again)

    def _open(self, request: urllib.request.Request) -> Any:
        client = opener(tls=self._tls, use_proxy=not is_loopback(request.host))
        return client.open(request, timeout=self._timeout_seconds)

    def _authorize(self, url: str, challenge: str) -> str:
        """Return the `Authorization` header that answers the `WWW-Authenticate` challenge of `url`: Basic credentials, or a
        bearer token fetched from the server that the challenge names.
        """
        _, host = origin_of(url)
        is_own = host == origin_of(self._url)[1]
        credentials = self._credentials if is_own else find_credentials(host, self._folder)
        bearer = re.search(r"(?i)\bbearer\s+(.*)", challenge)
        if bearer is None:
            if not credentials.basic:
                raise self._denied()
            return credentials.basic
        challenge_params = dict(re.findall(r'(\w+)="([^"]*)"', bearer[1]))
        realm = challenge_params.get("realm", "")
        if not may_lead_to(url, realm, allows_plain=self.endpoint.is_insecure):
            raise self._denied()
        params = {"service": challenge_params.get("service", "")}
        if self._reference.repository:
            params["scope"] = challenge_params.get("scope") or f"repository:{self._reference.repository}:pull"
        with follow_redirects(self._open, _token_request(realm, params, credentials)) as response:
            reported = json.loads(response.read(_MAX_JSON_BYTES))
        if not isinstance(reported, dict) or not (token := reported.get("token") or reported.get("access_token")):
            raise ValueError("the token server returned no token")
        return f"Bearer {token}"

    # Errors

    def unreachable(self, error: Exception) -> StackdError:
        """Convert a connection error or an invalid response to a StackdError."""
        name, reason = self.endpoint.name, error.reason if isinstance(error, urllib.error.URLError) else error
        if isinstance(reason, ssl.SSLCertVerificationError):
            text = f"{name} has a certificate that this node doesn't trust: {reason.verify_message}"
            hint = f"run `stackd registry login {name} --ca FILE` to trust the registry's CA"
            return StackdError("image.registry.certificate", text, hint=hint)
        advice = f'; if it uses plain HTTP, add it to "insecure-registries" in {DAEMON_CONFIG}' if _lacks_tls(error) else ""
        return StackdError("image.registry.unreachable", f"{name} can't be reached: {reason}{advice}", retry=Retry.LATER)

    def _convert_http_error(self, http_error: urllib.error.HTTPError) -> StackdError:
        where = f"{self.endpoint.name}/{self._reference.repository}"
        if http_error.code in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN):
            # Docker Hub answers with this for a repository that doesn't exist.
            lacks_scope = "insufficient_scope" in http_error.headers.get("WWW-Authenticate", "")
            denied, has_login = self._denied(), self._credentials.basic or self._credentials.token
            is_rejected = has_login and self._reference.repository and not lacks_scope
            return RejectedLoginError(self.endpoint.name, denied.message) if is_rejected else denied
        if http_error.code == HTTPStatus.NOT_FOUND:
            text = f"{where} has no tag or digest {self._reference.version}"
            return StackdError(MISSING, text, hint="check the image name and tag")
        reason = _reason_in(http_error) or http_error.reason
        if http_error.code == HTTPStatus.TOO_MANY_REQUESTS:
            return RateLimitError(self.endpoint.name, reason, retry_after_seconds(http_error.headers.get("Retry-After", "")))
        return StackdError("image.registry.unreachable", f"cannot pull {where}: {http_error.code} {reason}", retry=Retry.LATER)

    def _denied(self) -> StackdError:
        name, credentials = self.endpoint.name, self._credentials
        if not self._reference.repository:
            return StackdError(DENIED, f"{name} rejected the login", hint="check the user name and password")
        who = f"for user {credentials.user}" if credentials.user else "without a login"
        lookup_error = f" ({credentials.error})" if credentials.error else ""
        hint = f"run `stackd registry login {name}` to store a login in the cluster"
        if credentials.error:  # a cluster login would hide the repaired helper, and may expire
            hint = "repair the credential helper or the Docker config.json of the user who runs stackd"
        message = f"pull access to {name}/{self._reference.repository} denied {who}{lookup_error}"
        return StackdError(DENIED, message, hint=hint, subject=NODE_CREDENTIALS if credentials.error else "")


def _token_request(realm: str, params: dict[str, str], credentials: RegistryCredentials) -> urllib.request.Request:
    if credentials.token:
        form = params | {"grant_type": "refresh_token", "client_id": "stackd", "refresh_token": credentials.token}
        return urllib.request.Request(realm, urllib.parse.urlencode(form).encode())
    request = urllib.request.Request(f"{realm}{'&' if '?' in realm else '?'}{urllib.parse.urlencode(params)}")
    if credentials.basic:
        request.add_header("Authorization", credentials.basic)
    return request


def _lacks_tls(error: Exception) -> bool:
    """Return True if a request failed in the TLS handshake, for another reason than the server's certificate."""
    reason = error.reason if isinstance(error, urllib.error.URLError) else None
    return isinstance(reason, ssl.SSLError) and not isinstance(reason, ssl.SSLCertVerificationError)


def _reason_in(http_error: urllib.error.HTTPError) -> str:
    """Return the message in a registry's error response as one printable line, or "" if it has none."""
    try:
        message = str(json.loads(http_error.read(_MAX_JSON_BYTES))["errors"][0]["message"])
    except OSError, http.client.HTTPException, ValueError, LookupError, TypeError:
        return ""
    return "".join(filter(str.isprintable, " ".join(message.split())))[:_MAX_REASON_LENGTH]
