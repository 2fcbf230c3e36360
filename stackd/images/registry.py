"""Registry client for pulling images (OCI distribution-spec), built on the standard library.

Interrupted layer downloads are resumed. All content is verified against its digest.
"""

from __future__ import annotations

import hashlib
import http.client
import ipaddress
import json
import re
import ssl
import time
import urllib.error
import urllib.parse
import urllib.request
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO

from stackd.base.errors import Retry, StackdError
from stackd.base.sizes import format_binary_size
from stackd.images.credentials import Login, config_folder, login_for, trust_for
from stackd.images.logins import RegistryLogin
from stackd.images.model import Descriptor, Image, Platform
from stackd.images.offers import TEXT_BYTES, copy_checked, offer_of
from stackd.images.reference import EVERYBODYS, Place, place_of, stored_name
from stackd.images.room import Room
from stackd.images.store import ImageStore, Tell
from stackd.util.http import Redirects, opener

_ADDRESSES = {EVERYBODYS: f"registry-1.{EVERYBODYS}"}
"""API hosts of registries whose host differs from their name."""

_KINDS = ", ".join(
    (
        "application/vnd.oci.image.index.v1+json",
        "application/vnd.oci.image.manifest.v1+json",
        "application/vnd.docker.distribution.manifest.list.v2+json",
        "application/vnd.docker.distribution.manifest.v2+json",
    )
)

SILENCE_SECONDS = 60.0
"""Socket timeout for registry requests."""

LOGIN_SECONDS = 15.0
"""Socket timeout for verifying a login, which is shorter because a user is waiting."""

ATTEMPTS = 5
"""Maximum number of download attempts per layer, the same as Docker's default."""

LAYERS_AT_ONCE = 3
"""Number of concurrent layer downloads, the same as Docker's default."""

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_DENIED = "image.registry.denied"
_CHUNK = 1 << 18
_TELL_BYTES = 32 << 20


def pull(
    store: ImageStore,
    name: str,
    platform: Platform,
    tell: Tell,
    folder: Path | None = None,
    login: RegistryLogin | None = None,
) -> Image:
    """Pull an image from its registry into the store.

    `login` is the cluster's login. `folder` is the node's Docker configuration directory, by default the current user's. Raises
    StackdError with image.registry.*, and the errors of `resolve_image` and `ImageStore.add`.
    """
    name, place = stored_name(name), place_of(name)
    folder = folder or config_folder()
    with store.scratch(name) as scratch:
        trust = trust_for(place.registry, folder, login.authority if login is not None else "")
        registry = Registry(place, login_for(place.registry, folder, login), trust)
        room = Room(str(scratch))

        def copy(layer: Descriptor, file: BinaryIO) -> None:
            copy_checked(registry.layer(layer, lambda text: tell(f"{name}: {text}")), file, layer, name, room)

        tell(f"{name}: contacting {place.registry}")
        return store.add(replace(offer_of(name, registry.top(), platform, registry.read, copy), at_once=LAYERS_AT_ONCE), tell)


def digest_of(name: str, login: RegistryLogin | None = None, silence_seconds: float = SILENCE_SECONDS) -> str:
    """Return the current digest (`sha256:...`) of an image name without pulling it. Raises StackdError with
    image.registry.*.
    """
    place, folder = place_of(stored_name(name)), config_folder()
    trust = trust_for(place.registry, folder, login.authority if login is not None else "")
    return Registry(place, login_for(place.registry, folder, login), trust, silence_seconds).digest()


def try_login(login: RegistryLogin, folder: Path | None = None) -> None:
    """Check that the registry accepts a login. Raises StackdError with image.registry.*."""
    trust = trust_for(login.registry, folder or config_folder(), login.authority)
    registry = Registry(Place(login.registry, "", ""), Login(login.user, login.password, login.token), trust, LOGIN_SECONDS)
    registry.greet()


class Registry:
    """Client for one repository in an image registry."""

    def __init__(self, place: Place, login: Login, trust: ssl.SSLContext, silence_seconds: float = SILENCE_SECONDS) -> None:
        self._place = place
        self._silence_seconds = silence_seconds
        self._login = login
        self._authorization = ""
        self._known: dict[str, bytes] = {}
        self._is_near = _is_near(place.registry)
        self._scheme = "https"
        self._opener = opener(tls=trust, use_proxy=not self._is_near, redirects=Redirects.NO_DOWNGRADE)

    def greet(self) -> None:
        """Authenticate against `/v2/`. Without credentials, only check that the registry is reachable."""
        try:
            self._get("").close()
        except StackdError as error:
            if error.code != _DENIED or self._login.basic or self._login.token:
                raise

    def top(self) -> Descriptor:
        """Fetch the manifest or index that the reference currently points to, and return its descriptor."""
        with self._get(f"{self._place.repository}/manifests/{self._place.version}") as answer:
            data = answer.read(TEXT_BYTES + 1)
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        self._known[digest] = data
        wanted = self._place.version if ":" in self._place.version else digest
        return Descriptor(digest=wanted) if wanted in self._known else self._refuse_digest(wanted)

    def digest(self) -> str:
        """Return the reference's current digest using a HEAD request, which registries don't count as a pull."""
        with self._get(f"{self._place.repository}/manifests/{self._place.version}", method="HEAD") as answer:
            told: str = answer.headers.get("Docker-Content-Digest", "")
        return told if _DIGEST.fullmatch(told) else self.top().digest

    def read(self, wanted: Descriptor) -> bytes:
        """Fetch a manifest or an image config."""
        if wanted.digest in self._known:
            return self._known[wanted.digest]
        kind = "manifests" if "manifest" in wanted.media_type or "index" in wanted.media_type else "blobs"
        with self._get(f"{self._place.repository}/{kind}/{wanted.digest}") as answer:
            data: bytes = answer.read(TEXT_BYTES + 1)
        return data

    def layer(self, wanted: Descriptor, tell: Tell) -> Iterator[bytes]:
        """Download a layer in chunks, resuming after connection failures."""
        got = told = 0
        for attempt in range(1, ATTEMPTS + 1):
            try:
                with self._get(f"{self._place.repository}/blobs/{wanted.digest}", got) as answer:
                    if got and answer.status != http.client.PARTIAL_CONTENT:
                        _skip(answer, got)
                    while piece := answer.read(_CHUNK):
                        got += len(piece)
                        yield piece
                        if got - told >= _TELL_BYTES:
                            told = got
                            tell(f"{format_binary_size(got)} of {format_binary_size(wanted.size)}")
            except (OSError, http.client.HTTPException) as error:
                if attempt == ATTEMPTS:
                    raise self._unreachable(error) from error
            except StackdError as error:
                if attempt == ATTEMPTS or error.retry is Retry.NEVER:
                    raise
            if got >= wanted.size:
                return
            time.sleep(min(attempt - 1, 3))

    def _refuse_digest(self, wanted: str) -> Descriptor:
        text = f"{self._place.registry} returned content that does not match digest {wanted[:19]}"
        raise StackdError("image.damaged", text, retry=Retry.LATER)

    # HTTP

    def _get(self, path: str, start: int = 0, method: str = "GET") -> Any:
        """Send a request, authenticating if challenged, and return the response. `start` is the first byte of a Range
        request.
        """
        try:
            return self._open(path, start, method)
        except urllib.error.HTTPError as refused:
            if refused.code != http.client.UNAUTHORIZED:
                raise self._refusal(refused) from refused
            challenge = refused.headers.get("WWW-Authenticate", "")
        except OSError as error:
            raise self._unreachable(error) from error
        self._authorization = self._authorize(challenge)  # first request, or the token has expired
        try:
            return self._open(path, start, method)
        except urllib.error.HTTPError as refused:
            raise self._refusal(refused) from refused
        except OSError as error:
            raise self._unreachable(error) from error

    def _open(self, path: str, start: int, method: str) -> Any:
        host = _ADDRESSES.get(self._place.registry, self._place.registry)
        headers = {"Accept": _KINDS, "User-Agent": "stackd"} | ({"Range": f"bytes={start}-"} if start else {})
        request = urllib.request.Request(f"{self._scheme}://{host}/v2/{path}", headers=headers, method=method)
        if self._authorization:
            request.add_unredirected_header("Authorization", self._authorization)  # never forward credentials to blob storage
        try:
            return self._opener.open(request, timeout=self._silence_seconds)
        except urllib.error.URLError as error:
            if not self._speaks_plainly(error):
                raise
        self._scheme = "http"
        return self._open(path, start, method)

    def _speaks_plainly(self, error: urllib.error.URLError) -> bool:
        """Return True if the error indicates a loopback registry without TLS. Like Docker, allow plain HTTP only on
        loopback.
        """
        reason = error.reason
        is_tls = isinstance(reason, ssl.SSLError) and not isinstance(reason, ssl.SSLCertVerificationError)
        return self._is_near and self._scheme == "https" and is_tls

    def _authorize(self, challenge: str) -> str:
        """Return the `Authorization` header for a challenge: Basic credentials, or a bearer token from the token server."""
        bearer = re.search(r"(?i)\bbearer\s+(.*)", challenge)
        if bearer is None:
            if not self._login.basic:
                raise self._denied()
            return self._login.basic
        said = dict(re.findall(r'(\w+)="([^"]*)"', bearer[1]))
        realm = said.get("realm", "")
        if not realm.startswith(f"{self._scheme}://") and not realm.startswith("https://"):
            raise self._denied()  # never downgrade to plain HTTP to send a password
        asked = {"service": said.get("service", "")}
        if self._place.repository:
            asked["scope"] = said.get("scope") or f"repository:{self._place.repository}:pull"
        try:
            with self._opener.open(self._question(realm, asked), timeout=self._silence_seconds) as answer:
                told = json.loads(answer.read(TEXT_BYTES))
            return f"Bearer {told.get('token') or told['access_token']}"
        except urllib.error.HTTPError as refused:
            raise self._refusal(refused) from refused
        except OSError as error:
            raise self._unreachable(error) from error
        except (ValueError, KeyError, AttributeError) as error:
            raise self._unreachable(error) from error

    def _question(self, realm: str, asked: dict[str, str]) -> urllib.request.Request:
        if self._login.token:
            form = asked | {"grant_type": "refresh_token", "client_id": "stackd", "refresh_token": self._login.token}
            return urllib.request.Request(realm, urllib.parse.urlencode(form).encode())
        request = urllib.request.Request(f"{realm}{'&' if '?' in realm else '?'}{urllib.parse.urlencode(asked)}")
        if self._login.basic:
            request.add_unredirected_header("Authorization", self._login.basic)
        return request

    # Errors

    def _refusal(self, refused: urllib.error.HTTPError) -> StackdError:
        refused.close()
        where = f"{self._place.registry}/{self._place.repository}"
        if refused.code in (http.client.UNAUTHORIZED, http.client.FORBIDDEN):
            return self._denied()
        if refused.code == http.client.NOT_FOUND:
            return StackdError(
                "image.registry.missing",
                f"{where} has no tag or digest {self._place.version}",
                hint="check the image name and tag",
            )
        text = f"cannot pull {where}: {refused.code} {refused.reason}"
        return StackdError("image.registry.unreachable", text, retry=Retry.LATER)

    def _denied(self) -> StackdError:
        if not self._place.repository:
            return StackdError(_DENIED, f"{self._place.registry} rejected the login", hint="check the user name and password")
        who = f"for user {self._login.user}" if self._login.user else "without a login"
        hint = f"run `stackd registry login {self._place.registry}` to store a login in the cluster"
        text = f"pull access to {self._place.registry}/{self._place.repository} denied {who}"
        trouble = f" ({self._login.trouble})" if self._login.trouble else ""
        return StackdError(_DENIED, f"{text}{trouble}", hint=hint)

    def _unreachable(self, error: Exception) -> StackdError:
        reason = error.reason if isinstance(error, urllib.error.URLError) else error
        if isinstance(reason, ssl.SSLCertVerificationError):
            text = f"{self._place.registry} has a certificate that this node doesn't trust: {reason.verify_message}"
            hint = f"run `stackd registry login {self._place.registry} --ca FILE` to trust the registry's CA"
            return StackdError("image.registry.certificate", text, hint=hint)
        text = f"{self._place.registry} can't be reached: {reason}"
        return StackdError("image.registry.unreachable", text, retry=Retry.LATER)


def _skip(answer: Any, size: int) -> None:
    """Discard the first `size` bytes of a response, for a registry that ignores Range requests."""
    while size and (piece := answer.read(min(size, _CHUNK))):
        size -= len(piece)


def _is_near(registry: str) -> bool:
    """Return True if the registry is at a loopback address."""
    host = urllib.parse.urlsplit(f"//{registry}").hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
