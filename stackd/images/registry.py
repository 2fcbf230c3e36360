"""Registry client for pulling images (OCI distribution-spec), built on the standard library.

Interrupted layer downloads are resumed. All content is verified against its digest. Registries count each GET of a manifest as
a pull, so tags are resolved with HEAD and manifests are cached.
"""

from __future__ import annotations

import hashlib
import http.client
import logging
import re
import threading
import time
from collections import OrderedDict
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path
from typing import Any, BinaryIO
from urllib.error import HTTPError

from stackd.base.errors import Retry, StackdError
from stackd.base.formatting import format_binary_size
from stackd.images.credentials import RegistryCredentials, describe_refusal, docker_config_dir
from stackd.images.disk_space import DiskSpaceGuard
from stackd.images.endpoints import endpoints_of
from stackd.images.logins import RegistryLogin
from stackd.images.manifests import MAX_MANIFEST_BYTES, copy_verified, resolve_image
from stackd.images.model import Descriptor, Image, Platform
from stackd.images.rate_limit import RateLimitError
from stackd.images.reference import ImageReference, normalize_image_name, parse_reference
from stackd.images.rejected_login import RejectedLoginError
from stackd.images.session import DENIED, RegistrySession
from stackd.images.store import ImageStore, ProgressCallback

log = logging.getLogger(__name__)

TIMEOUT_SECONDS = 60.0
"""Socket timeout for registry requests."""

LOGIN_TIMEOUT_SECONDS = 15.0
"""Socket timeout for verifying a login, which is shorter because a user is waiting."""

ACCESS_TIMEOUT_SECONDS = 10.0
"""Socket timeout for checking the access to an image. A build waits for that, and may not need the registry at all."""

ATTEMPTS = 5
"""Maximum number of download attempts per layer, the same as Docker's default."""

CONCURRENT_DOWNLOADS = 3
"""Number of concurrent layer downloads, the same as Docker's default."""

MANIFEST_CACHE_BYTES = 4 << 20
"""Total size of the manifests that are kept for retries. A manifest takes a few KiB."""

_DIGEST = re.compile(r"sha256:[0-9a-f]{64}")
_ANY_MANIFEST = "manifest"
"""Stands for the media type of a manifest or index that has not been fetched yet."""
_FINAL_STATUSES = (http.client.UNAUTHORIZED, http.client.NOT_FOUND)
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
    """Pull an image from its registry, or from a mirror, into this node's image store.

    `login` holds the credentials stored in the cluster for that registry, if any. `folder` is the node's Docker configuration
    directory, by default the current user's. Raises StackdError with image.registry.*, and the errors of `resolve_image` and
    `ImageStore.add`.
    """
    name = normalize_image_name(name)

    def pull_from(registry: RegistryClient) -> Image:
        on_progress(f"{name}: contacting {registry.name}")
        root, known = Descriptor(digest=registry.digest(), media_type=_ANY_MANIFEST), store.find(name)
        if known is not None and _is_current(known, name, root, platform):
            return known
        with store.scratch(name) as scratch:
            space_guard = DiskSpaceGuard(str(scratch))

            def copy(layer: Descriptor, file: BinaryIO) -> None:
                chunks = registry.download_layer(layer, lambda text: on_progress(f"{name}: {text}"))
                copy_verified(chunks, file, layer, name, space_guard)

            source = resolve_image(name, root, platform, registry.read, copy)
            return store.add(replace(source, concurrency=CONCURRENT_DOWNLOADS), on_progress)

    return _try_logins(parse_reference(name), folder or docker_config_dir(), login, TIMEOUT_SECONDS, pull_from)


def describe_image(name: str, platform: Platform, login: RegistryLogin | None) -> Image:
    """Return an image's metadata without downloading its layers. Raises the errors of `pull`."""
    name = normalize_image_name(name)

    def describe(registry: RegistryClient) -> Image:
        root = Descriptor(digest=registry.digest(), media_type=_ANY_MANIFEST)
        return resolve_image(name, root, platform, registry.read, lambda _layer, _file: None).image

    return _try_logins(parse_reference(name), docker_config_dir(), login, ACCESS_TIMEOUT_SECONDS, describe)


def resolve_digest(name: str, login: RegistryLogin | None = None, timeout_seconds: float = TIMEOUT_SECONDS) -> str:
    """Return the current digest (`sha256:...`) of an image name without pulling it. Raises StackdError with
    image.registry.*.
    """
    reference = parse_reference(normalize_image_name(name))
    return _try_logins(reference, docker_config_dir(), login, timeout_seconds, RegistryClient.digest)


def check_access(name: str, login: RegistryLogin | None, credentials: RegistryCredentials) -> None:
    """Check that an image can be pulled with exactly these credentials, and the CA certificate of `login`.

    Raises RejectedLoginError, or another StackdError with image.registry.*.
    """
    reference = parse_reference(normalize_image_name(name))
    _try_endpoints(reference, docker_config_dir(), login, ACCESS_TIMEOUT_SECONDS, RegistryClient.digest, credentials)


def verify_login(login: RegistryLogin, folder: Path | None = None) -> None:
    """Check that the registry accepts a login. Without a password or token, check only that it can be reached. Raises
    StackdError with image.registry.*.
    """
    folder = folder or docker_config_dir()
    endpoint = endpoints_of(login.registry, folder)[-1]
    try:
        RegistrySession(endpoint, ImageReference(login.registry, "", ""), folder, login, LOGIN_TIMEOUT_SECONDS).request(
            ""
        ).close()
    except StackdError as error:
        if error.code != DENIED or login.has_credentials:
            raise


def _try_logins[T](
    reference: ImageReference,
    folder: Path,
    login: RegistryLogin | None,
    timeout_seconds: float,
    operation: Callable[[RegistryClient], T],
) -> T:
    """Run a registry operation, and again without a login if the node's own is refused. If both fail, raise the refusal."""
    try:
        return _try_endpoints(reference, folder, login, timeout_seconds, operation)
    except RejectedLoginError as refusal:
        if login is not None and login.has_credentials:
            raise
        try:
            result = _try_endpoints(reference, folder, login, timeout_seconds, operation, RegistryCredentials())
        except StackdError as error:
            if error.code.startswith("image.registry."):
                raise refusal from error
            raise
    log.warning("%s, so no login was used: image=%s", describe_refusal(reference.registry, folder), reference.repository)
    return result


def _try_endpoints[T](
    reference: ImageReference,
    folder: Path,
    login: RegistryLogin | None,
    timeout_seconds: float,
    operation: Callable[[RegistryClient], T],
    credentials: RegistryCredentials | None = None,
) -> T:
    """Try a registry operation on each mirror in turn, and finally on the registry itself, until it succeeds.

    Neither `login` nor `credentials` is ever sent to a mirror.
    """
    *mirrors, registry = endpoints_of(reference.registry, folder)
    failures = []
    for mirror in mirrors:
        try:
            return operation(RegistryClient(reference, RegistrySession(mirror, reference, folder, None, timeout_seconds)))
        except StackdError as error:
            if not error.code.startswith(("image.registry.", "image.damaged")):
                raise
            log.info("registry mirror failed, trying the next server: mirror=%s error=%s", mirror.name, error.message)
            failures.append(error.message)
    try:
        session = RegistrySession(registry, reference, folder, login, timeout_seconds, credentials)
        return operation(RegistryClient(reference, session))
    except StackdError as error:
        error.message += "".join(f" (mirror: {failure})" for failure in failures)
        raise


def _is_current(image: Image, name: str, root: Descriptor, platform: Platform) -> bool:
    """Return True if the stored `image` is up to date, given that its `name` now resolves to the manifest or index `root`."""
    platforms = (str(platform), f"{platform.os}/{platform.architecture}")
    return (image.name, image.digest) == (name, root.digest) and image.platform in platforms and not image.is_loaded


class _ManifestCache:
    """The most recently fetched manifests of all pulls, by digest. It is thread-safe."""

    def __init__(self) -> None:
        self._manifests: OrderedDict[str, bytes] = OrderedDict()
        self._lock = threading.Lock()

    def get(self, digest: str) -> bytes | None:
        with self._lock:
            return self._manifests.get(digest)

    def put(self, data: bytes) -> str:
        """Store a manifest, and return its digest."""
        digest = f"sha256:{hashlib.sha256(data).hexdigest()}"
        with self._lock:
            self._manifests[digest] = data
            while sum(map(len, self._manifests.values())) > MANIFEST_CACHE_BYTES:
                self._manifests.popitem(last=False)
        return digest


_manifests = _ManifestCache()


class RegistryClient:
    """Client for one image in an image registry."""

    def __init__(self, reference: ImageReference, session: RegistrySession) -> None:
        self.name = session.endpoint.name
        self._reference = reference
        self._session = session

    def digest(self) -> str:
        """Return the digest of the manifest or index that the image's tag or digest currently points to.

        It uses HEAD, and GET only if the registry doesn't report the digest that way.
        """
        version, reported = self._reference.version, ""
        try:
            with self._request(f"manifests/{version}", method="HEAD") as response:
                reported = version if ":" in version else response.headers.get("Docker-Content-Digest", "")
        except StackdError as error:
            # Some registries don't support HEAD, and only the response to a GET explains an error.
            if not isinstance(error.__cause__, HTTPError) or error.__cause__.code in _FINAL_STATUSES:
                raise
        if _DIGEST.fullmatch(reported):
            return reported
        fetched = _manifests.put(self._fetch(f"manifests/{version}"))
        if ":" in version and version != fetched:
            text = f"{self.name} returned content that does not match digest {version[:19]}"
            raise StackdError("image.damaged", text, retry=Retry.LATER)
        return fetched

    def read(self, wanted: Descriptor) -> bytes:
        """Fetch a manifest or an image config. The caller verifies it."""
        if "manifest" not in wanted.media_type and "index" not in wanted.media_type:
            return self._fetch(f"blobs/{wanted.digest}")
        data = _manifests.get(wanted.digest)
        if data is None:
            data = self._fetch(f"manifests/{wanted.digest}")
            _manifests.put(data)
        return data

    def download_layer(self, wanted: Descriptor, on_progress: ProgressCallback) -> Iterator[bytes]:
        """Download a layer in chunks, resuming after connection failures."""
        received = reported = 0
        for attempt in range(1, ATTEMPTS + 1):
            try:
                with self._request(f"blobs/{wanted.digest}", start=received) as response:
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
                    raise self._session.unreachable(error) from error
            except StackdError as error:
                if attempt == ATTEMPTS or error.retry is Retry.NEVER or _asks_to_wait(error):
                    raise
            if received >= wanted.size:
                return
            time.sleep(min(attempt - 1, 3))

    def _fetch(self, path: str) -> bytes:
        with self._request(path) as response:
            try:
                data: bytes = response.read(MAX_MANIFEST_BYTES + 1)
            except (OSError, http.client.HTTPException) as error:
                raise self._session.unreachable(error) from error
        return data

    def _request(self, path: str, *, method: str = "GET", start: int = 0) -> Any:
        return self._session.request(f"{self._reference.repository}/{path}", method=method, start=start)


def _asks_to_wait(error: StackdError) -> bool:
    return isinstance(error, RateLimitError) and error.after_seconds > 0


def _skip(response: Any, size: int) -> None:
    """Discard the first `size` bytes of a response, for a registry that ignores Range requests."""
    while size and (chunk := response.read(min(size, _CHUNK))):
        size -= len(chunk)
