"""The adapter for docker-py. It wraps the blocking client and translates its exceptions.

An API error becomes `DockerApiError`, with Docker's message. A connection failure becomes a TaskFault with Retry.LATER, because
the containers may still be running. Importing this module loads docker-py (about 12 MB), so only daemons that use Docker import
it.
"""

from __future__ import annotations

import base64
import contextlib
import io
import json
import logging
import re
import tarfile
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any

import requests
from docker.api import APIClient
from docker.auth import resolve_repository_name
from docker.errors import APIError, DockerException, InvalidRepository, NotFound
from docker.types import CancellableStream
from docker.utils import parse_host, parse_repository_tag, version_lt
from docker.utils.config import find_config_file
from urllib3.exceptions import HTTPError

from stackd.agent.executor.docker.engine.container_config import Body
from stackd.agent.executor.docker.engine.host_network import (
    NO_MOUNT,
    NOT_LOCAL,
    EngineNetwork,
    Obstacle,
    parse_engine_network,
    start_gate_obstacle,
)
from stackd.agent.executor.docker.engine.log_frames import ChunkedDecoder
from stackd.agent.executor.docker.engine.pull_errors import DENIED, explain_pull_error, transient_pull_error
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.images.credentials import describe_refusal, docker_config_dir
from stackd.images.file_digests import digests_in_archive
from stackd.images.logins import registry_of
from stackd.images.rejected_login import NODE_CREDENTIALS, RejectedLoginError

log = logging.getLogger(__name__)

CALL_SECONDS = 120
"""Timeout after which a Docker call counts as a connection failure. A container start takes seconds on a loaded machine."""
PING_SECONDS = 3
UMASK_API = "1.56"
"""The first version that has `HostConfig.Umask`. Older ones ignore the field without an error."""

NEWEST_TESTED_API = "1.51"
"""The API version of the newest Docker Engine that `make test-current` has run. Later versions may lack fields."""
READ_BYTES = 65536
"""Read size for container logs."""

CONNECTION_ERRORS = (DockerException, requests.RequestException)
"""The exceptions that docker-py raises if dockerd is unreachable or the connection breaks during a response."""


class DockerApiError(Exception):
    """An error response from the Docker API, with its HTTP status and message."""

    def __init__(self, status: int, message: str) -> None:
        super().__init__(message)
        self.status = status
        self.message = message


def engine_unavailable(reason: object) -> TaskFault:
    """Return the retryable TaskFault for an operation that could not reach the Docker Engine."""
    return TaskFault("agent.docker.engine_away", f"the Docker Engine is unavailable: {reason}", retry=Retry.LATER)


def engine_version(base_url: str) -> str:
    """Return the version of the Docker Engine at `base_url`. Raises TaskFault if it doesn't respond within PING_SECONDS."""
    try:
        with contextlib.closing(DockerApiClient(base_url, PING_SECONDS)) as client:
            return str(client.version()["Version"])
    except CONNECTION_ERRORS as exc:
        raise engine_unavailable(exc) from exc


def unsupported_limits(base_url: str) -> tuple[str, ...]:
    """Return the stack file keys of the limits that the Docker Engine at `base_url` can't enforce. Raises TaskFault."""
    flags = {
        "memory": "MemoryLimit",
        "cpus": "CpuCfsQuota",
        "pids": "PidsLimit",
        "memswap_limit": "SwapLimit",
        "cpu_shares": "CPUShares",
        "cpuset": "CPUSet",
    }
    try:
        with contextlib.closing(DockerApiClient(base_url, PING_SECONDS)) as client:
            info = client.info()
    except CONNECTION_ERRORS as exc:
        raise engine_unavailable(exc) from exc
    keys = [key for key, flag in flags.items() if info.get(flag) is False]
    if any(re.search(r"No (blkio|io\.)", warning) for warning in info.get("Warnings") or ()):  # there is no flag for it
        keys.append("blkio_config")
    return tuple(keys)


def network_obstacle(base_url: str, data_dir: Path) -> Obstacle | None:
    """Return the reason why containers would use Docker's networks instead of stackd's, or None if they can use stackd's.

    `data_dir` is the daemon's data directory. Raises TaskFault if the Docker Engine at `base_url` doesn't respond.
    """
    try:
        with contextlib.closing(DockerApiClient(base_url, PING_SECONDS)) as client:
            return detect_engine_network(base_url, client, client.info(), data_dir)[1]
    except CONNECTION_ERRORS as exc:
        raise engine_unavailable(exc) from exc


def check_address(base_url: str) -> None:
    """Raise StackdError("agent.docker.host") if `base_url` is not a valid Docker host address."""
    try:
        parse_host(base_url, False, False)
    except DockerException as error:
        raise StackdError("agent.docker.host", f"invalid Docker host address: {base_url} ({error})") from error


class LogStream:
    """An open container log in Docker's wire format. Reads block, so the caller must provide a thread."""

    def __init__(self, pieces: Iterator[bytes], response: Any) -> None:
        self._pieces = pieces
        self._response = response

    def chunks(self) -> Iterator[bytes]:
        """Yield data as it arrives. Raises TaskFault if the connection to Docker breaks before the log ends."""
        try:
            yield from self._pieces
        except (OSError, ValueError, HTTPError) as error:  # ValueError: closed during a read
            raise engine_unavailable(error) from error

    def close(self) -> None:
        """Close the stream. This may be called from another thread to interrupt a read."""
        _close_stream(CancellableStream(self._pieces, self._response))


_SMALL_FILE_BYTES = 1 << 20

_NO_IMAGE = f"sha256:{'0' * 64}"


class _NoSettings:
    """A descriptor that hides the Docker CLI config file from docker-py, which would read it when a client is created.

    The file doesn't affect the connection, and an unreadable file must not prevent it. Credentials are read on demand.
    """

    def __get__(self, _client: object, _kind: object = None) -> Body:
        return {"auths": None}

    def __set__(self, _client: object, _settings: object) -> None:
        pass


class DockerApiClient(APIClient):  # type: ignore[misc] # docker-py has no types
    """docker-py's low-level client, with API version negotiation and streams that another thread can close."""

    _general_configs = _NoSettings()

    def __init__(self, base_url: str, timeout_seconds: int = CALL_SECONDS) -> None:
        self._streams: set[Any] = set()
        self._components: set[str] = set()
        """The names of all components (containerd, runc) that dockerd has reported so far."""
        self.newest_api = ""
        """The newest API version that the engine offers, which may be newer than the negotiated one."""
        super().__init__(base_url=base_url, version="auto", timeout=timeout_seconds)
        self.trust_env = not base_url.startswith("unix:")  # looking for a proxy is a quarter of the work of a call

    def _retrieve_server_version(self) -> str:
        """Return the newest API version that both sides know, or the engine's oldest if there is none."""
        try:
            offered = self.version(api_version=False)
            newest: str = offered["ApiVersion"]
        except (KeyError, requests.RequestException) as error:
            raise DockerException(f"Error while fetching server API version: {error}") from error
        self.newest_api = newest
        if version_lt(newest, NEWEST_TESTED_API):
            return newest
        oldest: str = offered.get("MinAPIVersion") or NEWEST_TESTED_API
        return oldest if version_lt(NEWEST_TESTED_API, oldest) else NEWEST_TESTED_API

    def create_container_from_config(self, config: Body, name: str | None = None, platform: str | None = None) -> Any:
        """Create a container. One with a umask needs a newer API version than the other requests use."""
        if "Umask" not in config.get("HostConfig", {}) or not version_lt(self.api_version, UMASK_API):
            return super().create_container_from_config(config, name, platform)
        url = self._url(f"/v{UMASK_API}/containers/create", versioned_api=False)
        return self._result(self._post_json(url, data=config, params={"name": name, "platform": platform}), json=True)

    def managed_plugins(self) -> list[Body]:
        """Return the plugins of `docker plugin ls`, which `GET /info` omits. Podman has no such list."""
        try:
            return list(self.plugins() or ())
        except APIError:
            return []

    def check_alive(self) -> None:
        """Ping dockerd with a short timeout."""
        self._raise_for_status(self._get(self._url("/_ping"), timeout=PING_SECONDS))

    def check_components(self) -> None:
        """Check that dockerd and its components respond.

        `GET /version` queries containerd: the request blocks if containerd hangs, and omits it if it is dead.
        """
        response = self._get(self._url("/version", versioned_api=False), timeout=PING_SECONDS)
        components = {part["Name"] for part in self._result(response, json=True).get("Components", ())}
        self._components |= components
        if silent := self._components - components:
            raise DockerException(f"no response from {', '.join(sorted(silent))}")

    def bridge(self) -> object:
        """Return the inspect data of Docker's default bridge network, or None if there is none."""
        try:
            return self.inspect_network("bridge")
        except APIError:
            return None

    def can_mount(self, data_dir: Path) -> bool:
        """Return True if dockerd can bind-mount `data_dir`, which it can't if it sees a different file system.

        This tries to create a container that mounts the path, from an image that doesn't exist. Docker validates mounts first,
        so a 404 for the image means that the path was accepted.
        """
        mount = {"Type": "bind", "Source": str(data_dir), "Target": "/place"}
        try:
            self.create_container_from_config({"Image": _NO_IMAGE, "HostConfig": {"Mounts": [mount]}})
        except APIError as error:
            return bool(error.status_code == 404)
        return False

    def default_log_config(self, name: str, image: str, platform: str) -> Body:
        """Return the `LogConfig` that dockerd gives to a new container, by creating and removing one called `name`."""
        with contextlib.suppress(NotFound):
            self.remove_container(name, v=True, force=True)
        body = {"Image": image, "Entrypoint": ["none"], "HostConfig": {"NetworkMode": "none"}}
        container = self.create_container_from_config(body, name, platform or None)["Id"]
        try:
            return dict(self.inspect_container(container)["HostConfig"]["LogConfig"])
        finally:
            self.remove_container(container, v=True, force=True)

    def image_files(self, name: str, image: str, platform: str, path: str) -> dict[str, str]:
        """Return the digests of an image's files below `path`, by creating and removing a container called `name`."""
        with (
            self.reader_of(name, image, platform) as container,
            self._get(self._url("/containers/{0}/archive", container), params={"path": path}, stream=True) as response,
        ):
            if response.status_code == 404:
                return {}
            self._raise_for_status(response)
            response.raw.decode_content = True
            return digests_in_archive(response.raw, path)

    @contextlib.contextmanager
    def reader_of(self, name: str, image: str, platform: str) -> Iterator[str]:
        """Yield the ID of a temporary container called `name`, which never runs, for reading an image's files."""
        with contextlib.suppress(NotFound):
            self.remove_container(name, v=True, force=True)
        body = {"Image": image, "Entrypoint": ["none"], "HostConfig": {"NetworkMode": "none"}}
        container = self.create_container_from_config(body, name, platform or None)["Id"]
        try:
            yield container
        finally:
            self.remove_container(container, v=True, force=True)

    def open_logs(self, container_id: str, params: Body) -> LogStream:
        """Open a container's raw log stream. docker-py's `logs` doesn't distinguish stdout from stderr."""
        response = self._get(self._url("/containers/{0}/logs", container_id), params=params, stream=True, timeout=None)
        self._raise_for_status(response)
        return LogStream(self._registered(response, _read_available(response.raw)), response)

    def stat_path(self, container_id: str, path: str) -> Body | None:
        """Return Docker's description of a file in a container, which need not run, or None if there is none."""
        response = self.head(self._url("/containers/{0}/archive", container_id), params={"path": path}, timeout=self.timeout)
        if response.status_code == 404:
            return None
        self._raise_for_status(response)
        return dict(json.loads(base64.b64decode(response.headers["X-Docker-Container-Path-Stat"])))

    def read_small_file(self, container_id: str, path: str) -> bytes | None:
        """Return the content of a container's file, or None if it is missing, large or no regular file."""
        found = self.stat_path(container_id, path)
        if found is None or found["mode"] >> 9 or found["size"] > _SMALL_FILE_BYTES:
            return None
        response = self._get(self._url("/containers/{0}/archive", container_id), params={"path": path})
        self._raise_for_status(response)
        with tarfile.open(fileobj=io.BytesIO(response.content)) as archive:
            file = archive.extractfile(archive.getmembers()[0])
            return file.read() if file is not None else None

    def make_network(self, body: Body) -> None:
        """Create a network from a raw request body. docker-py's `create_network` supports fewer settings."""
        self._raise_for_status(self._post_json(self._url("/networks/create"), data=body))

    def join_network(self, network: str, container_id: str, endpoint: Body) -> None:
        """Connect a container to a network, with raw endpoint settings."""
        body = {"Container": container_id, "EndpointConfig": endpoint}
        self._raise_for_status(self._post_json(self._url("/networks/{0}/connect", network), data=body))

    def find_volume(self, name: str, *, make: bool) -> Body | None:
        """Return a volume's inspect data, or None if it doesn't exist. With `make`, create a missing volume."""
        try:
            found: Body = self.create_volume(name) if make else self.inspect_volume(name)
        except NotFound:
            return None
        return found

    def drop_volume(self, name: str) -> None:
        """Delete a named volume, if it exists."""
        with contextlib.suppress(NotFound):
            self.remove_volume(name)

    def end_streams(self) -> None:
        """Close all open event, pull and log streams."""
        for stream in tuple(self._streams):
            _close_stream(stream)

    def _stream_helper(self, response: Any, decode: bool = False) -> Iterator[Any]:
        chunks = super()._stream_helper(response, decode)
        yield from chunks if decode else self._registered(response, chunks)

    def _registered[T](self, response: Any, items: Iterator[T]) -> Iterator[T]:
        stream = CancellableStream(items, response)
        self._streams.add(stream)
        try:
            yield from items
        finally:
            self._streams.discard(stream)


def _read_available(raw: Any) -> Iterator[bytes]:
    """Yield a response's body as it arrives. Raises ConnectionError if it is truncated.

    Docker sends each log line as its own HTTP chunk, and urllib3 is slower per chunk than Docker is per line. So this reads
    many chunks at once from the underlying file, as docker-py also does.
    """
    if not raw.chunked:
        yield from raw.stream(READ_BYTES)
        return
    chunks = ChunkedDecoder()
    while not chunks.ended:
        data = raw._fp.fp.read1(READ_BYTES)
        if not data:
            raise ConnectionError("the log stream was cut off")
        if content := chunks.feed(data):
            yield content


def detect_engine_network(
    base_url: str, client: DockerApiClient, info: Body, data_dir: Path
) -> tuple[EngineNetwork | None, Obstacle | None]:
    """Return the Docker Engine's network settings if it shares this host's network namespace, and the reason why its containers
    can't use stackd's networks, if there is one.

    `info` is its `GET /info` response, and `data_dir` is a directory that stackd owns.
    """
    network = parse_engine_network(info, client.bridge()) if base_url.startswith("unix:") else NOT_LOCAL
    if isinstance(network, Obstacle):
        return None, network
    obstacle = start_gate_obstacle(info, data_dir) or (None if client.can_mount(data_dir) else NO_MOUNT)
    return replace(network, supports_start_gate=obstacle is None), obstacle


def _close_stream(stream: Any) -> None:
    with contextlib.suppress(OSError, AttributeError):  # the stream has just ended on its own
        stream.close()


def call_translating_errors[T](client: DockerApiClient, operation: Callable[[DockerApiClient], T]) -> T:
    """Run a docker-py operation, and translate its exceptions to DockerApiError or TaskFault."""
    try:
        return operation(client)
    except APIError as error:
        message = str(error.explanation or error)
        if any(sign in message for sign in _SHUTDOWN_MESSAGES):
            raise engine_unavailable(message) from error
        raise DockerApiError(error.status_code, message) from error
    except InvalidRepository as error:
        raise DockerApiError(400, str(error)) from error
    except CONNECTION_ERRORS as error:
        raise engine_unavailable(error) from error


_SHUTDOWN_MESSAGES = (
    "context canceled",
    "transport is closing",
    "error while dialing",
    "containerd.sock",
    "daemon is shutting down",
    "ttrpc: closed",
)
"""Error messages that dockerd returns while it shuts down. They say nothing about the container, so the call is retried."""


def pull_image(client: DockerApiClient, image: str, platform: str, given: Mapping[str, str] | None) -> None:
    """Pull an image, with the given credentials or else those of the Docker CLI.

    A public image is pulled even if the latter can't be loaded, or are refused. For another image, the error names that cause.
    """
    if given:
        _pull_with(client, image, platform, dict(given))
        return
    credentials, error_suffix = _credentials(client, image)
    try:
        _pull_with(client, image, platform, credentials, error_suffix)
    except RejectedLoginError as refusal:
        try:
            _pull_with(client, image, platform, {})
        except DockerApiError as error:
            raise refusal from error
        except StackdError as error:
            if error.code.startswith("image.registry."):
                raise refusal from error
            raise
        log.warning("%s, so no login was used: image=%s", describe_refusal(registry_of(image), docker_config_dir()), image)


def _pull_with(client: DockerApiClient, image: str, platform: str, credentials: Body, error_suffix: str = "") -> None:
    def pull(client: DockerApiClient) -> None:
        for line in client.pull(image, platform=platform or None, stream=True, decode=True, auth_config=credentials):
            detail = line.get("errorDetail") or {}
            if message := detail.get("message") or line.get("error"):  # newer Docker versions omit "error"
                raise DockerApiError(500, str(message))

    try:
        call_translating_errors(client, pull)
    except DockerApiError as api_error:
        reason = explain_pull_error(api_error.message, client.api_version)
        if transient := transient_pull_error(image, reason, has_login=bool(credentials)):
            raise transient from api_error
        message = f"{reason}{error_suffix}"
        if error_suffix and DENIED.search(api_error.message):
            raise TaskFault("agent.docker.image", message, subject=NODE_CREDENTIALS) from api_error
        raise DockerApiError(api_error.status, message) from api_error


_LOADED = re.compile(r"Loaded image(?: ID)?: (\S+)")


def inspect_image_or_none(client: DockerApiClient, name: str) -> Body | None:
    """Return an image's inspect data, or None if no image has this name."""
    try:
        inspected: Body = client.inspect_image(name)
    except NotFound:
        return None
    return inspected


def image_id_of(client: DockerApiClient, name: str) -> str:
    """Return an image's ID, or "" if no image has this name."""
    inspected = inspect_image_or_none(client, name)
    return "" if inspected is None else str(inspected["Id"])


def load_images(client: DockerApiClient, archive: Path, name: str) -> None:
    """Load the images of an archive into Docker. If `name` is given, tag the loaded image with it."""
    with open(archive, "rb") as file:
        lines = list(client.load_image(file))
    for line in lines:
        if message := line.get("error") or (line.get("errorDetail") or {}).get("message"):
            raise DockerApiError(500, str(message))
        if line.get("stream", "").startswith("Error unpacking image"):  # the containerd store reports it as progress
            raise DockerApiError(500, line["stream"].strip())
    for line in lines:
        if name and (loaded := _LOADED.search(line.get("stream", ""))):
            client.tag(loaded[1], *parse_repository_tag(name))


def _credentials(client: DockerApiClient, image: str) -> tuple[Body, str]:
    """Return the Docker CLI's credentials for an image's registry ({} if none), and an error suffix if they can't be loaded.

    The config file is read on every call, because users log in while the daemon runs and credential helpers renew their tokens.
    """
    registry, _ = resolve_repository_name(parse_repository_tag(image)[0])
    try:
        if (file := find_config_file()) and file.endswith(".json"):
            json.loads(Path(file).read_bytes())  # docker-py would treat an unreadable file as empty
        client.reload_config()
        return client._auth_configs.resolve_authconfig(registry) or {}, ""
    except Exception as error:  # docker-py doesn't validate the file, and runs external credential helpers
        return {}, f" (no credentials for {registry}: {error.__cause__ or error})"
