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
from stackd.base.formatting import format_binary_size
from stackd.images.credentials import RegistryCredentials, docker_config_dir, find_credentials, registry_tls_context
from stackd.images.disk_space import DiskSpaceGuard
from stackd.images.logins import RegistryLogin
from stackd.images.manifests import MAX_MANIFEST_BYTES, copy_verified, resolve_image
from stackd.images.model import Descriptor, Image, Platform
from stackd.images.reference import DEFAULT_REGISTRY, ImageReference, normalize_image_name, parse_reference
from stackd.images.store import ImageStore, ProgressCallback
from stackd.util.http import Redirects, opener

_ADDRESSES = {DEFAULT_REGISTRY: f"registry-1.{DEFAULT_REGISTRY}"}
"""Host names to connect to for registries whose API is not served at the name used in image references, such as Docker Hub."""

_MANIFEST_MEDIA_TYPES = ", ".join(
    (
        "application/vnd.oci.image.index.v1+json",
        "application/vnd.oci.image.manifest.v1+json",
        "application/vnd.docker.distribution.manifest.list.v2+json",
        "application/vnd.docker.distribution.manifest.v2+json",
    )
)

TIMEOUT_SECONDS = 60.0
"""Socket timeout for registry requests."""

LOGIN_TIMEOUT_SECONDS = 15.0
"""Socket timeout for verifying a login, which is shorter because a user is waiting."""

ATTEMPTS = 5
"""Maximum number of download attempts per layer, the same as Docker's default."""

CONCURRENT_DOWNLOADS = 3
"""Number of concurrent layer downloads, the same as Docker's default."""

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_DENIED = "image.registry.denied"
_CHUNK = 1 << 18
_PROGRESS_INTERVAL_BYTES = 32 << 20


def pull(
    store: ImageStore,
    name: str,
    platform: Platform,
    on_progress: ProgressCallback,
    folder: Path | None = None,
    login: RegistryLogin | None = None,
) -> Image:
    """Pull an image from its registry into this node's image store.

    `login` holds the credentials stored in the cluster for that registry, if any. `folder` is the node's Docker configuration
    directory, by default the current user's. Raises StackdError with image.registry.*, and the errors of `resolve_image` and
    `ImageStore.add`.
    """
    name, reference = normalize_image_name(name), parse_reference(name)
    folder = folder or docker_config_dir()
    with store.scratch(name) as scratch:
        tls = registry_tls_context(reference.registry, folder, login.authority if login is not None else "")
        registry = RegistryClient(reference, find_credentials(reference.registry, folder, login), tls)
        space_guard = DiskSpaceGuard(str(scratch))

        def copy(layer: Descriptor, file: BinaryIO) -> None:
            copy_verified(
                registry.download_layer(layer, lambda text: on_progress(f"{name}: {text}")), file, layer, name, space_guard
            )

        on_progress(f"{name}: contacting {reference.registry}")
        return store.add(
            replace(
                resolve_image(name, registry.fetch_root_descriptor(), platform, registry.read, copy),
                concurrency=CONCURRENT_DOWNLOADS,
            ),
            on_progress,
        )


def resolve_digest(name: str, login: RegistryLogin | None = None, timeout_seconds: float = TIMEOUT_SECONDS) -> str:
    """Return the current digest (`sha256:...`) of an image name without pulling it. Raises StackdError with
    image.registry.*.
    """
    reference, folder = parse_reference(normalize_image_name(name)), docker_config_dir()
    tls = registry_tls_context(reference.registry, folder, login.authority if login is not None else "")
    return RegistryClient(reference, find_credentials(reference.registry, folder, login), tls, timeout_seconds).digest()


def verify_login(login: RegistryLogin, folder: Path | None = None) -> None:
    """Check that the registry accepts a login. Raises StackdError with image.registry.*."""
    tls = registry_tls_context(login.registry, folder or docker_config_dir(), login.authority)
    registry = RegistryClient(
        ImageReference(login.registry, "", ""),
        RegistryCredentials(login.user, login.password, login.token),
        tls,
        LOGIN_TIMEOUT_SECONDS,
    )
    registry.ping()


class RegistryClient:
    """Client for one repository in an image registry."""

    def __init__(
        self,
        reference: ImageReference,
        login: RegistryCredentials,
        tls: ssl.SSLContext,
        timeout_seconds: float = TIMEOUT_SECONDS,
    ) -> None:
        self._reference = reference
        self._timeout_seconds = timeout_seconds
        self._login = login
        self._authorization = ""
        self._manifest_cache: dict[str, bytes] = {}
        self._is_loopback = _is_loopback(reference.registry)
        self._scheme = "https"
        self._opener = opener(tls=tls, use_proxy=not self._is_loopback, redirects=Redirects.NO_DOWNGRADE)

    def ping(self) -> None:
        """Check that the image registry accepts this client's credentials by requesting `/v2/`. Without credentials, only check
        that the registry is reachable.
        """
        try:
            self._get("").close()
        except StackdError as error:
            if error.code != _DENIED or self._login.basic or self._login.token:
                raise

    def fetch_root_descriptor(self) -> Descriptor:
        """Fetch the manifest or multi-platform index that the image's tag or digest currently points to, and return its OCI
        descriptor.
        """
        with self._get(f"{self._reference.repository}/manifests/{self._reference.version}") as response:
            data = response.read(MAX_MANIFEST_BYTES + 1)
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        self._manifest_cache[digest] = data
        wanted = self._reference.version if ":" in self._reference.version else digest
        return Descriptor(digest=wanted) if wanted in self._manifest_cache else self._raise_digest_mismatch(wanted)

    def digest(self) -> str:
        """Return the image's current manifest digest using a HEAD request, which registries don't count as a pull."""
        with self._get(f"{self._reference.repository}/manifests/{self._reference.version}", method="HEAD") as response:
            reported: str = response.headers.get("Docker-Content-Digest", "")
        return reported if _DIGEST.fullmatch(reported) else self.fetch_root_descriptor().digest

    def read(self, wanted: Descriptor) -> bytes:
        """Fetch a manifest or an image config."""
        if wanted.digest in self._manifest_cache:
            return self._manifest_cache[wanted.digest]
        kind = "manifests" if "manifest" in wanted.media_type or "index" in wanted.media_type else "blobs"
        with self._get(f"{self._reference.repository}/{kind}/{wanted.digest}") as response:
            data: bytes = response.read(MAX_MANIFEST_BYTES + 1)
        return data

    def download_layer(self, wanted: Descriptor, on_progress: ProgressCallback) -> Iterator[bytes]:
        """Download a layer in chunks, resuming after connection failures."""
        received = reported = 0
        for attempt in range(1, ATTEMPTS + 1):
            try:
                with self._get(f"{self._reference.repository}/blobs/{wanted.digest}", received) as response:
                    if received and response.status != http.client.PARTIAL_CONTENT:
                        _skip(response, received)
                    while chunk := response.read(_CHUNK):
                        received += len(chunk)
                        yield chunk
                        if received - reported >= _PROGRESS_INTERVAL_BYTES:
                            reported = received
                            on_progress(f"{format_binary_size(received)} of {format_binary_size(wanted.size)}")
            except (OSError, http.client.HTTPException) as error:
                if attempt == ATTEMPTS:
                    raise self._unreachable(error) from error
            except StackdError as error:
                if attempt == ATTEMPTS or error.retry is Retry.NEVER:
                    raise
            if received >= wanted.size:
                return
            time.sleep(min(attempt - 1, 3))

    def _raise_digest_mismatch(self, wanted: str) -> Descriptor:
        text = f"{self._reference.registry} returned content that does not match digest {wanted[:19]}"
        raise StackdError("image.damaged", text, retry=Retry.LATER)

    # HTTP

    def _get(self, path: str, start: int = 0, method: str = "GET") -> Any:
        """Request `/v2/PATH` from the image registry, authenticating and retrying after a 401, and return the response. `start`
        is the first byte of a Range request.
        """
        try:
            return self._open(path, start, method)
        except urllib.error.HTTPError as http_error:
            if http_error.code != http.client.UNAUTHORIZED:
                raise self._convert_http_error(http_error) from http_error
            challenge = http_error.headers.get("WWW-Authenticate", "")
        except OSError as error:
            raise self._unreachable(error) from error
        self._authorization = self._authorize(challenge)  # first request, or the token has expired
        try:
            return self._open(path, start, method)
        except urllib.error.HTTPError as http_error:
            raise self._convert_http_error(http_error) from http_error
        except OSError as error:
            raise self._unreachable(error) from error

    def _open(self, path: str, start: int, method: str) -> Any:
        host = _ADDRESSES.get(self._reference.registry, self._reference.registry)
        headers = {"Accept": _MANIFEST_MEDIA_TYPES, "User-Agent": "stackd"} | ({"Range": f"bytes={start}-"} if start else {})
        request = urllib.request.Request(f"{self._scheme}://{host}/v2/{path}", headers=headers, method=method)
        if self._authorization:
            request.add_unredirected_header("Authorization", self._authorization)  # never forward credentials to blob storage
        try:
            return self._opener.open(request, timeout=self._timeout_seconds)
        except urllib.error.URLError as error:
            if not self._should_retry_without_tls(error):
                raise
        self._scheme = "http"
        return self._open(path, start, method)

    def _should_retry_without_tls(self, error: urllib.error.URLError) -> bool:
        """Return True if the error indicates a loopback registry without TLS. Like Docker, allow plain HTTP only on
        loopback.
        """
        reason = error.reason
        is_tls = isinstance(reason, ssl.SSLError) and not isinstance(reason, ssl.SSLCertVerificationError)
        return self._is_loopback and self._scheme == "https" and is_tls

    def _authorize(self, challenge: str) -> str:
        """Return the `Authorization` header that answers a registry's `WWW-Authenticate` challenge: Basic credentials, or a
        bearer token fetched from the server that the challenge names.
        """
        bearer = re.search(r"(?i)\bbearer\s+(.*)", challenge)
        if bearer is None:
            if not self._login.basic:
                raise self._denied()
            return self._login.basic
        challenge_params = dict(re.findall(r'(\w+)="([^"]*)"', bearer[1]))
        realm = challenge_params.get("realm", "")
        if not realm.startswith(f"{self._scheme}://") and not realm.startswith("https://"):
            raise self._denied()  # never downgrade to plain HTTP to send a password
        params = {"service": challenge_params.get("service", "")}
        if self._reference.repository:
            params["scope"] = challenge_params.get("scope") or f"repository:{self._reference.repository}:pull"
        try:
            with self._opener.open(self._build_token_request(realm, params), timeout=self._timeout_seconds) as response:
                reported = json.loads(response.read(MAX_MANIFEST_BYTES))
            return f"Bearer {reported.get('token') or reported['access_token']}"
        except urllib.error.HTTPError as http_error:
            raise self._convert_http_error(http_error) from http_error
        except OSError as error:
            raise self._unreachable(error) from error
        except (ValueError, KeyError, AttributeError) as error:
            raise self._unreachable(error) from error

    def _build_token_request(self, realm: str, params: dict[str, str]) -> urllib.request.Request:
        if self._login.token:
            form = params | {"grant_type": "refresh_token", "client_id": "stackd", "refresh_token": self._login.token}
            return urllib.request.Request(realm, urllib.parse.urlencode(form).encode())
        request = urllib.request.Request(f"{realm}{'&' if '?' in realm else '?'}{urllib.parse.urlencode(params)}")
        if self._login.basic:
            request.add_unredirected_header("Authorization", self._login.basic)
        return request

    # Errors

    def _convert_http_error(self, http_error: urllib.error.HTTPError) -> StackdError:
        http_error.close()
        where = f"{self._reference.registry}/{self._reference.repository}"
        if http_error.code in (http.client.UNAUTHORIZED, http.client.FORBIDDEN):
            return self._denied()
        if http_error.code == http.client.NOT_FOUND:
            return StackdError(
                "image.registry.missing",
                f"{where} has no tag or digest {self._reference.version}",
                hint="check the image name and tag",
            )
        text = f"cannot pull {where}: {http_error.code} {http_error.reason}"
        return StackdError("image.registry.unreachable", text, retry=Retry.LATER)

    def _denied(self) -> StackdError:
        if not self._reference.repository:
            return StackdError(
                _DENIED, f"{self._reference.registry} rejected the login", hint="check the user name and password"
            )
        who = f"for user {self._login.user}" if self._login.user else "without a login"
        hint = f"run `stackd registry login {self._reference.registry}` to store a login in the cluster"
        text = f"pull access to {self._reference.registry}/{self._reference.repository} denied {who}"
        lookup_error = f" ({self._login.error})" if self._login.error else ""
        return StackdError(_DENIED, f"{text}{lookup_error}", hint=hint)

    def _unreachable(self, error: Exception) -> StackdError:
        reason = error.reason if isinstance(error, urllib.error.URLError) else error
        if isinstance(reason, ssl.SSLCertVerificationError):
            text = f"{self._reference.registry} has a certificate that this node doesn't trust: {reason.verify_message}"
            hint = f"run `stackd registry login {self._reference.registry} --ca FILE` to trust the registry's CA"
            return StackdError("image.registry.certificate", text, hint=hint)
        text = f"{self._reference.registry} can't be reached: {reason}"
        return StackdError("image.registry.unreachable", text, retry=Retry.LATER)


def _skip(response: Any, size: int) -> None:
    """Discard the first `size` bytes of a response, for a registry that ignores Range requests."""
    while size and (chunk := response.read(min(size, _CHUNK))):
        size -= len(chunk)


def _is_loopback(registry: str) -> bool:
    """Return True if the registry is at a loopback address."""
    host = urllib.parse.urlsplit(f"//{registry}").hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"
