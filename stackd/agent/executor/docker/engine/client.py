"""The one door to docker-py: its blocking client, and the end of its exceptions.

A refusal becomes `EngineRefused` (the engine said no, in its own words), silence a TaskFault with Retry.LATER (the engine is
away, which says nothing about its containers). Importing this module loads docker-py, some 12 MB: only a daemon that uses
Docker does so.
"""

from __future__ import annotations

import contextlib
import json
import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import replace
from pathlib import Path
from typing import Any, TypeVar

import requests
from docker.api import APIClient
from docker.auth import resolve_repository_name
from docker.errors import APIError, DockerException, InvalidRepository, NotFound
from docker.types import CancellableStream
from docker.utils import parse_host, parse_repository_tag
from docker.utils.config import find_config_file
from urllib3.exceptions import HTTPError

from stackd.agent.executor.docker.engine.container_config import Body
from stackd.agent.executor.docker.engine.host_network import Home, home_of, runs_ours, why_not_ours
from stackd.agent.executor.docker.engine.log_frames import Chunks
from stackd.base.errors import Retry, StackdError, TaskFault

T = TypeVar("T")

CALL_SECONDS = 120
"""A call without an answer for so long counts as an engine that is away. A start on a loaded machine takes seconds."""
PING_SECONDS = 3
READ_BYTES = 65536
"""How much of a log is read at once."""

AWAY = (DockerException, requests.RequestException)
"""What the client raises for an engine that is away, or is cut off in the middle of a message."""


class EngineRefused(Exception):
    """The engine's answer was no: the HTTP status and its own words."""

    def __init__(self, status: int, words: str) -> None:
        super().__init__(words)
        self.status = status
        self.words = words


def engine_away(why: object) -> TaskFault:
    """The fault of an operation that the engine could not be asked for; the same operation may succeed later."""
    return TaskFault("agent.docker.engine_away", f"the Docker engine is away: {why}", retry=Retry.LATER)


def ping(base_url: str) -> bool:
    """Whether an engine answers at `base_url` within PING_SECONDS."""
    try:
        Client(base_url, PING_SECONDS).close()
    except AWAY:
        return False
    return True


def engine_version(base_url: str) -> str:
    """The version of the engine at `base_url`, which has PING_SECONDS to answer. Raises TaskFault if it doesn't."""
    try:
        with contextlib.closing(Client(base_url, PING_SECONDS)) as client:
            return str(client.version()["Version"])
    except AWAY as exc:
        raise engine_away(exc) from exc


def way_of_networks(base_url: str, place: Path) -> str:
    """Why containers of the engine at `base_url` would be on networks of the engine; "" if they would be on ours. `place` is a
    directory where a daemon has its data. Raises TaskFault if the engine doesn't answer."""
    try:
        with contextlib.closing(Client(base_url, PING_SECONDS)) as client:
            return why_not_ours(find_home(client, client.info(), place) if base_url.startswith("unix:") else None)
    except AWAY as exc:
        raise engine_away(exc) from exc


def check_address(base_url: str) -> None:
    """Raises StackdError("agent.docker.host") for a URL that no engine can have."""
    try:
        parse_host(base_url, False, False)
    except DockerException as error:
        raise StackdError("agent.docker.host", f"not an address of a Docker engine: {base_url} ({error})") from error


class LogStream:
    """An open log: bytes in the engine's form, read in a thread of the caller's choice."""

    def __init__(self, pieces: Iterator[bytes], response: Any) -> None:
        self._pieces = pieces
        self._response = response

    def pieces(self) -> Iterator[bytes]:
        """Whatever has arrived, again and again. Raises TaskFault if the engine goes away before the end."""
        try:
            yield from self._pieces
        except (OSError, ValueError, HTTPError) as error:  # ValueError: closed in the middle of a read
            raise engine_away(error) from error

    def close(self) -> None:
        """End the stream, also from another thread in the middle of a read."""
        _end(CancellableStream(self._pieces, self._response))


_NO_IMAGE = f"sha256:{'0' * 64}"


class _NoSettings:
    """In place of the docker command's settings, which docker-py reads as soon as a client is made: nothing in them concerns
    the connection, and a file that can't be read must not prevent it. Credentials are read when they are needed."""

    def __get__(self, _client: object, _kind: object = None) -> Body:
        return {"auths": None}

    def __set__(self, _client: object, _settings: object) -> None:
        pass


class Client(APIClient):  # type: ignore[misc] # docker-py has no types
    """docker-py's low-level client in the engine's API version, with streams that another thread can end."""

    _general_configs = _NoSettings()

    def __init__(self, base_url: str, timeout_seconds: int = CALL_SECONDS) -> None:
        self._streams: set[Any] = set()
        self._parts: set[str] = set()
        """What the engine consists of."""
        super().__init__(base_url=base_url, version="auto", timeout=timeout_seconds)

    def ask_soon(self) -> None:
        """Ask for nothing but an answer."""
        self._raise_for_status(self._get(self._url("/_ping"), timeout=PING_SECONDS))

    def ask_all_parts(self) -> None:
        """Ask the engine for its version: it asks containerd for that, waits if that hangs, and leaves it out if it is dead."""
        response = self._get(self._url("/version", versioned_api=False), timeout=PING_SECONDS)
        parts = {part["Name"] for part in self._result(response, json=True).get("Components", ())}
        self._parts |= parts
        if silent := self._parts - parts:
            raise DockerException(f"no answer from {', '.join(sorted(silent))}")

    def bridge(self) -> object:
        """The default network as the engine describes it; None if it has none."""
        try:
            return self.inspect_network("bridge")
        except APIError:
            return None

    def sees(self, place: Path) -> bool:
        """Whether a path of ours is the same to the engine: it looks at what is to be mounted before it looks for the image,
        and there is none."""
        mount = {"Type": "bind", "Source": str(place), "Target": "/place"}
        try:
            self.create_container_from_config({"Image": _NO_IMAGE, "HostConfig": {"Mounts": [mount]}})
        except APIError as error:
            return bool(error.status_code == 404)
        return False

    def open_logs(self, container_id: str, params: Body) -> LogStream:
        """The log as it comes; docker-py's own form loses which of the two outputs wrote."""
        response = self._get(self._url("/containers/{0}/logs", container_id), params=params, stream=True, timeout=None)
        self._raise_for_status(response)
        return LogStream(self._registered(response, _arriving(response.raw)), response)

    def make_network(self, body: Body) -> None:
        """Create a network; docker-py's own form knows fewer settings."""
        self._raise_for_status(self._post_json(self._url("/networks/create"), data=body))

    def join_network(self, network: str, container_id: str, endpoint: Body) -> None:
        """Connect a container; docker-py's own form takes its settings one by one."""
        body = {"Container": container_id, "EndpointConfig": endpoint}
        self._raise_for_status(self._post_json(self._url("/networks/{0}/connect", network), data=body))

    def find_volume(self, name: str, *, make: bool) -> Body | None:
        """A volume as the engine describes it; None if there is none, which `make` changes."""
        try:
            found: Body = self.create_volume(name) if make else self.inspect_volume(name)
        except NotFound:
            return None
        return found

    def drop_volume(self, name: str) -> None:
        """Delete a named volume; fine if there is none."""
        with contextlib.suppress(NotFound):
            self.remove_volume(name)

    def end_streams(self) -> None:
        """End every open stream: events, pulls, logs."""
        for stream in tuple(self._streams):
            _end(stream)

    def _stream_helper(self, response: Any, decode: bool = False) -> Iterator[Any]:
        chunks = super()._stream_helper(response, decode)
        yield from chunks if decode else self._registered(response, chunks)

    def _registered(self, response: Any, items: Iterator[T]) -> Iterator[T]:
        stream = CancellableStream(items, response)
        self._streams.add(stream)
        try:
            yield from items
        finally:
            self._streams.discard(stream)


def _arriving(raw: Any) -> Iterator[bytes]:
    """A response's content, whatever has come by now at a time. The engine sends each line of a log as an HTTP chunk of its
    own, and urllib3 takes longer for a chunk than the engine for the line; so they are read together, from the file below it,
    which docker-py uses as well. Raises ConnectionError if the end is missing."""
    if not raw.chunked:
        yield from raw.stream(READ_BYTES)
        return
    chunks = Chunks()
    while not chunks.ended:
        data = raw._fp.fp.read1(READ_BYTES)
        if not data:
            raise ConnectionError("it has cut off the log")
        if content := chunks.content(data):
            yield content


def find_home(client: Client, info: Body, place: Path) -> Home | None:
    """The engine's network, if that is this host's own. `info` is what it says of itself, `place` a directory of ours."""
    home = home_of(info, client.bridge())
    if home is not None and runs_ours(info, place) and client.sees(place):
        return replace(home, runs_ours=True)
    return home


def _end(stream: Any) -> None:
    with contextlib.suppress(OSError, AttributeError):  # it has ended by itself in this moment
        stream.close()


def translated(client: Client, operation: Callable[[Client], T]) -> T:
    """The result of an operation. Raises EngineRefused or TaskFault, and nothing of docker-py."""
    try:
        return operation(client)
    except APIError as error:
        words = str(error.explanation or error)
        if any(sign in words for sign in _GOING_AWAY):
            raise engine_away(words) from error
        raise EngineRefused(error.status_code, words) from error
    except InvalidRepository as error:
        raise EngineRefused(400, str(error)) from error
    except AWAY as error:
        raise engine_away(error) from error


_GOING_AWAY = (
    "context canceled",
    "transport is closing",
    "error while dialing",
    "containerd.sock",
    "daemon is shutting down",
    "ttrpc: closed",
)
"""What an engine says of calls while it goes down: they are no verdict on the container."""


def pull_image(client: Client, image: str, platform: str, given: Mapping[str, str] | None) -> None:
    """Pull with the credentials of this moment. As with the docker command, one that can't get any may still pull what is
    public; if that is refused, both reasons are told."""
    credentials, trouble = (dict(given), "") if given else _credentials(client, image)

    def pull(client: Client) -> None:
        for line in client.pull(image, platform=platform or None, stream=True, decode=True, auth_config=credentials):
            detail = line.get("errorDetail") or {}
            if words := detail.get("message") or line.get("error"):  # newer engines leave out the second
                raise EngineRefused(500, str(words))

    try:
        translated(client, pull)
    except EngineRefused as refused:
        raise EngineRefused(refused.status, f"{refused.words}{trouble}") from refused


_LOADED = re.compile(r"Loaded image(?: ID)?: (\S+)")


def image_id_of(client: Client, name: str) -> str:
    """The id of an image; "" if there is none of this name."""
    try:
        return str(client.inspect_image(name)["Id"])
    except NotFound:
        return ""


def load_images(client: Client, archive: Path, name: str) -> None:
    """Have the engine take the images of an archive. `name` is for one that has none there."""
    with open(archive, "rb") as file:
        for line in client.load_image(file):
            if words := line.get("error") or (line.get("errorDetail") or {}).get("message"):
                raise EngineRefused(500, str(words))
            if name and (loaded := _LOADED.search(line.get("stream", ""))):
                client.tag(loaded[1], *parse_repository_tag(name))


def _credentials(client: Client, image: str) -> tuple[Body, str]:
    """What the docker command would log in with ({} for nothing), and what to add to an error if that can't be found out. The
    file is read anew each time: people log in while the daemon runs, and programs renew tokens that last for hours."""
    registry, _ = resolve_repository_name(parse_repository_tag(image)[0])
    try:
        if (file := find_config_file()) and file.endswith(".json"):
            json.loads(Path(file).read_bytes())  # docker-py takes a file that it can't read for an empty one
        client.reload_config()
        return client._auth_configs.resolve_authconfig(registry) or {}, ""
    except Exception as error:  # docker-py doesn't check what the file says, and runs other people's programs
        return {}, f" (no credentials for {registry}: {error.__cause__ or error})"
