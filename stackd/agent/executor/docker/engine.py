"""The one door to docker-py: blocking calls in bounded lanes of threads, and one thread that follows the engine's events.

It knows the engine's API and nothing of tasks' lives: it speaks container ids and the records of `spec`. Every
foreign exception ends here, as `EngineRefused` (the engine said no, in its own words) or as a TaskFault with Retry.LATER
(the engine is away, which says nothing about its containers). Importing this module loads docker-py, some 12 MB: only a
daemon that uses Docker does so.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import json
import logging
import os
import re
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from typing import Any, Protocol, TypeVar

import requests
from docker.api import APIClient
from docker.auth import resolve_repository_name
from docker.errors import APIError, DockerException, InvalidRepository, NotFound
from docker.types import CancellableStream
from docker.utils import parse_host, parse_repository_tag
from docker.utils.config import find_config_file
from urllib3.exceptions import HTTPError

from stackd.agent.executor.docker.body import TASK_LABEL, ApiVersion, Body
from stackd.agent.executor.docker.frames import Chunks
from stackd.agent.executor.docker.home import Home, home_of, runs_ours, why_not_ours
from stackd.agent.executor.docker.spec import (
    WATCHED_ACTIONS,
    Container,
    ContainerEvent,
    container_of,
    description_of,
    event_of,
    instant_of,
)
from stackd.base.errors import Retry, StackdError, TaskFault
from stackd.base.ids import TaskId
from stackd.base.time import SECOND, Instant
from stackd.engine.state.values import NodeDescription

T = TypeVar("T")

log = logging.getLogger(__name__)

CALL_SECONDS = 120
"""A call without an answer for so long counts as an engine that is away. A start on a loaded machine takes seconds."""
PING_SECONDS = 3
READ_BYTES = 65536
"""How much of a log is read at once."""
RECONNECT_SECONDS = (0.1, 1.0)
"""The first and the longest pause between attempts to reach an engine that is away."""


class Lane(enum.Enum):
    """Calls of one kind share a bounded set of threads, so that no kind has to wait for another one."""

    PING = "ping"
    CONTROL = "control"
    CREATE = "create"
    START = "start"
    REMOVE = "remove"
    PULL = "pull"
    LOGS = "logs"


LANE_THREADS = {
    # One question every few seconds, which must not wait behind those that an engine that hangs leaves open.
    Lane.PING: 1,
    # Inspect, list, kill: milliseconds each.
    Lane.CONTROL: 4,
    # About 10 ms each; more at once is no faster.
    Lane.CREATE: 4,
    # The expensive one, 200 ms alone. To start 20 on two cores takes 4.2 s one by one, 2.6 s with 4 at once, 2.4 s with 8;
    # with 20 it gets slower again.
    Lane.START: 8,
    # Cheap and never urgent: it must not take the engine's time from starts.
    Lane.REMOVE: 2,
    # Minutes each; Docker's own limit of layers at once is 3 as well.
    Lane.PULL: 3,
    # Each waits for the next lines of a log that is followed: as many as a node has open at once (`agent.logs`).
    Lane.LOGS: 128,
}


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
        _Client(base_url, PING_SECONDS).close()
    except (DockerException, requests.RequestException):
        return False
    return True


def engine_version(base_url: str) -> str:
    """The version of the engine at `base_url`, which has PING_SECONDS to answer. Raises TaskFault if it doesn't."""
    try:
        with contextlib.closing(_Client(base_url, PING_SECONDS)) as client:
            return str(client.version()["Version"])
    except (DockerException, requests.RequestException) as exc:
        raise engine_away(exc) from exc


def way_of_networks(base_url: str, place: Path) -> str:
    """Why containers of the engine at `base_url` would be on networks of the engine; "" if they would be on ours. `place` is a
    directory where a daemon has its data. Raises TaskFault if the engine doesn't answer."""
    try:
        with contextlib.closing(_Client(base_url, PING_SECONDS)) as client:
            return why_not_ours(_home(client, client.info(), place) if base_url.startswith("unix:") else None)
    except (DockerException, requests.RequestException) as exc:
        raise engine_away(exc) from exc


class Listener(Protocol):
    """Who is told of the engine; called in the event loop, in order."""

    def connected(self, description: NodeDescription) -> None:
        """The engine answers. Events follow; whatever happened before is to be looked up."""
        ...

    def disconnected(self) -> None: ...

    def event(self, event: ContainerEvent) -> None: ...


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


class DockerEngine:
    """One engine at `base_url` (`unix:///run/docker.sock`, `tcp://host:port`). Raises StackdError("agent.docker.host") on a
    URL that can't be one. Calls return concurrent futures: a started call can't be taken back, only no longer awaited."""

    def __init__(self, base_url: str) -> None:
        try:
            parse_host(base_url, False, False)
        except DockerException as error:
            raise StackdError("agent.docker.host", f"not an address of a Docker engine: {base_url} ({error})") from error
        self._base_url = base_url
        # Not by label: a container that was taken over has none of ours.
        self._filters = {"type": ["container"], "event": list(WATCHED_ACTIONS)}
        self._client: _Client | None = None
        self._root = ""
        """Where it keeps images and containers, if it is on this host."""
        self.home: Home | None = None
        """Its network, if that is this host's own."""
        self._closing = threading.Event()
        self._pools = {lane: ThreadPoolExecutor(LANE_THREADS[lane], f"docker-{lane.value}") for lane in Lane}
        self._watcher: threading.Thread | None = None

    def watch(self, loop: asyncio.AbstractEventLoop, listener: Listener, place: Path) -> None:
        """Keep a connection for events until `close`, and tell `listener` in `loop`. The first verdict comes at once. `place`
        is a directory of ours: whether the engine sees it too says something of its `home`."""
        arguments = (loop, listener, place)
        self._watcher = threading.Thread(target=self._follow, args=arguments, name="docker-events", daemon=True)
        self._watcher.start()

    async def close(self) -> None:
        """End all streams and let the threads go; a call that the engine is still working on is not waited for."""
        self._closing.set()
        if self._client is not None:
            self._client.end_streams()
        for pool in self._pools.values():
            pool.shutdown(wait=False, cancel_futures=True)
        if self._watcher is not None:
            await asyncio.to_thread(self._watcher.join, RECONNECT_SECONDS[1])

    @property
    def address(self) -> str:
        return self._base_url

    @property
    def available(self) -> bool:
        return self._client is not None

    @property
    def api(self) -> ApiVersion:
        """The version of the API that the engine speaks; raises TaskFault while it is away."""
        if self._client is None:
            raise engine_away("no connection")
        major, _, minor = self._client.api_version.partition(".")
        return int(major), int(minor)

    def ping(self, *, thorough: bool = False) -> Future[None]:
        """Ask the engine for a sign of life, for which it has PING_SECONDS. With `thorough` what it runs containers with has to
        give one as well, which costs it ten times as much."""
        return self.submit(Lane.PING, _Client.ask_all_parts if thorough else _Client.ask_soon)

    @property
    def room(self) -> int | None:
        """How many bytes it has left for images and containers; None if that can't be seen from here."""
        try:
            disk = os.statvfs(self._root) if self._root else None
        except OSError:
            return None
        if disk is None:
            return None
        return 0 if disk.f_files and not disk.f_ffree else disk.f_bfree * disk.f_frsize

    def create(self, name: str, body: Body, platform: str) -> Future[str]:
        """Create a container; its id. `platform` "" is whatever the image is for."""
        return self.submit(
            Lane.CREATE, lambda client: str(client.create_container_from_config(body, name, platform or None)["Id"])
        )

    def connect(self, network: str, container_id: str, endpoint: Body) -> Future[None]:
        """Have a container join one more network."""
        return self.submit(Lane.CREATE, lambda client: client.join_network(network, container_id, endpoint))

    def start(self, container_id: str) -> Future[None]:
        """Start a container; fine if it runs."""
        return self.submit(Lane.START, lambda client: client.start(container_id))

    def kill(self, container_id: str, signal: str) -> Future[None]:
        return self.submit(Lane.CONTROL, lambda client: client.kill(container_id, signal))

    def pause(self, container_id: str) -> Future[None]:
        return self.submit(Lane.CONTROL, lambda client: client.pause(container_id))

    def unpause(self, container_id: str) -> Future[None]:
        return self.submit(Lane.CONTROL, lambda client: client.unpause(container_id))

    def remove(self, container_id: str) -> Future[None]:
        """Kill and remove a container with its anonymous volumes."""
        return self.submit(Lane.REMOVE, lambda client: client.remove_container(container_id, v=True, force=True))

    def remove_volume(self, name: str) -> Future[None]:
        """Delete a named volume; fine if there is none."""

        def removing(client: _Client) -> None:
            try:
                client.remove_volume(name)
            except NotFound:
                pass

        return self.submit(Lane.REMOVE, removing)

    def volume(self, name: str, *, make: bool) -> Future[Body | None]:
        """A volume as the engine describes it; None if there is none, which `make` changes."""

        def looking(client: _Client) -> Body | None:
            try:
                found: Body = client.create_volume(name) if make else client.inspect_volume(name)
            except NotFound:
                return None
            return found

        return self.submit(Lane.CONTROL, looking)

    def image(self, name: str) -> Future[Body]:
        """The settings of an image that the engine has."""
        return self.submit(Lane.CREATE, lambda client: client.inspect_image(name)["Config"] or {})

    def inspect(self, container_id: str) -> Future[Container]:
        return self.submit(Lane.CONTROL, lambda client: container_of(client.inspect_container(container_id)))

    def find(self, labels: Mapping[str, str]) -> Future[dict[str, TaskId]]:
        """The containers with all these labels, running or not: id -> task."""
        filters = _label_filters(labels)

        def listing(client: _Client) -> dict[str, TaskId]:
            found = client.containers(all=True, filters=filters)
            return {item["Id"]: TaskId(item["Labels"].get(TASK_LABEL, "")) for item in found}

        return self.submit(Lane.CONTROL, listing)

    def labels(self, labels: Mapping[str, str]) -> Future[list[Mapping[str, str]]]:
        """All labels of each container that has these, running or not."""
        filters = _label_filters(labels)
        return self.submit(
            Lane.CONTROL, lambda client: [item["Labels"] for item in client.containers(all=True, filters=filters)]
        )

    def labels_of_running(self, label: str) -> Future[list[Mapping[str, str]]]:
        """All labels of each running container that has this one, whatever it says."""
        return self.submit(
            Lane.CONTROL, lambda client: [item["Labels"] for item in client.containers(filters={"label": [label]})]
        )

    def labels_of_publishing(self, labels: Mapping[str, str]) -> Future[list[Mapping[str, str]]]:
        """All labels of each running container that has these and publishes ports."""
        filters = _label_filters(labels)

        def listing(client: _Client) -> list[Mapping[str, str]]:
            found = client.containers(filters=filters)
            return [item["Labels"] for item in found if any(port.get("PublicPort") for port in item.get("Ports") or ())]

        return self.submit(Lane.CONTROL, listing)

    def networks(self, labels: Mapping[str, str]) -> Future[list[Mapping[str, str]]]:
        """All labels of each network that has these."""
        filters = _label_filters(labels)
        return self.submit(Lane.CONTROL, lambda client: [item["Labels"] for item in client.networks(filters=filters)])

    def create_network(self, body: Body) -> Future[None]:
        return self.submit(Lane.CONTROL, lambda client: client.make_network(body))

    def remove_network(self, name: str) -> Future[None]:
        return self.submit(Lane.CONTROL, lambda client: client.remove_network(name))

    def pull(self, image: str, platform: str, credentials: Mapping[str, str] | None = None) -> Future[None]:
        """Pull an image, with this user's own credentials if none are given. A failure that the engine meets on the way is an
        EngineRefused too."""
        return self.submit(Lane.PULL, lambda client: _pull(client, image, platform, credentials))

    def image_id(self, name: str) -> Future[str]:
        """The id of an image; "" if there is none of this name."""
        return self.submit(Lane.CONTROL, lambda client: _image_id(client, name))

    def load(self, archive: Path, name: str = "") -> Future[None]:
        """Take the images of an archive. `name` is for one that has none there."""
        return self.submit(Lane.PULL, lambda client: _load(client, archive, name))

    def open_logs(self, container_id: str, *, follow: bool, tail: int, since: Instant) -> Future[LogStream]:
        """Open the container's log, each line with its time; `tail` below 0 is all of it."""
        params: Body = {
            "stdout": 1,
            "stderr": 1,
            "timestamps": 1,
            "follow": int(follow),
            "tail": str(tail) if tail >= 0 else "all",
        }
        if since:
            params["since"] = _seconds(since)
        return self.submit(Lane.CONTROL, lambda client: client.open_logs(container_id, params))

    def run(self, work: Callable[[], T]) -> Future[T]:
        """Run work that reads a log, in the lane for that."""
        return self._pools[Lane.LOGS].submit(work)

    def submit(self, lane: Lane, operation: Callable[[_Client], T]) -> Future[T]:
        """Have a thread of the lane ask something of docker-py's client. Raises TaskFault while the engine is away."""
        client = self._client
        if client is None or self._closing.is_set():
            raise engine_away("no connection")
        return self._pools[lane].submit(_translated, client, operation)

    def _follow(self, loop: asyncio.AbstractEventLoop, listener: Listener, place: Path) -> None:
        """The thread behind `watch`. Subscribing precedes `connected`, so that nothing falls between the two."""

        def tell(callback: Callable[..., None], *arguments: object) -> None:
            with contextlib.suppress(RuntimeError):  # the loop has closed: nobody listens any more
                loop.call_soon_threadsafe(callback, *arguments)

        first, longest = RECONNECT_SECONDS
        pause = first
        while not self._closing.is_set():
            try:
                client = _Client(self._base_url)
                info = client.info()
                events = client.events(since=_seconds(instant_of(info["SystemTime"])), filters=self._filters, decode=True)
                self._root = info.get("DockerRootDir", "") if self._base_url.startswith("unix:") else ""
                self.home = _home(client, info, place) if self._base_url.startswith("unix:") else None
                self._client, pause = client, first
                tell(listener.connected, description_of(info))
                for message in events:
                    tell(listener.event, event_of(message))
            except (DockerException, requests.RequestException):
                pass  # it is away, or was cut off in the middle of a message
            except Exception:  # without this thread no exit would ever be seen again
                log.exception("engine not understood: host=%s", self._base_url)
            self._client = None
            tell(listener.disconnected)
            self._closing.wait(pause)
            pause = min(2 * pause, longest)


_NO_IMAGE = f"sha256:{'0' * 64}"


class _NoSettings:
    """In place of the docker command's settings, which docker-py reads as soon as a client is made: nothing in them concerns
    the connection, and a file that can't be read must not prevent it. Credentials are read when they are needed."""

    def __get__(self, _client: object, _kind: object = None) -> Body:
        return {"auths": None}

    def __set__(self, _client: object, _settings: object) -> None:
        pass


class _Client(APIClient):  # type: ignore[misc] # docker-py has no types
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


def _home(client: _Client, info: Body, place: Path) -> Home | None:
    home = home_of(info, client.bridge())
    if home is not None and runs_ours(info, place) and client.sees(place):
        return replace(home, runs_ours=True)
    return home


def _end(stream: Any) -> None:
    with contextlib.suppress(OSError, AttributeError):  # it has ended by itself in this moment
        stream.close()


def _translated(client: _Client, operation: Callable[[_Client], T]) -> T:
    try:
        return operation(client)
    except APIError as error:
        words = str(error.explanation or error)
        if any(sign in words for sign in _GOING_AWAY):
            raise engine_away(words) from error
        raise EngineRefused(error.status_code, words) from error
    except InvalidRepository as error:
        raise EngineRefused(400, str(error)) from error
    except (DockerException, requests.RequestException) as error:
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


def _pull(client: _Client, image: str, platform: str, given: Mapping[str, str] | None) -> None:
    """Pull with the credentials of this moment. As with the docker command, one that can't get any may still pull what is
    public; if that is refused, both reasons are told."""
    credentials, trouble = (dict(given), "") if given else _credentials(client, image)

    def pull(client: _Client) -> None:
        for line in client.pull(image, platform=platform or None, stream=True, decode=True, auth_config=credentials):
            detail = line.get("errorDetail") or {}
            if words := detail.get("message") or line.get("error"):  # newer engines leave out the second
                raise EngineRefused(500, str(words))

    try:
        _translated(client, pull)
    except EngineRefused as refused:
        raise EngineRefused(refused.status, f"{refused.words}{trouble}") from refused


_LOADED = re.compile(r"Loaded image(?: ID)?: (\S+)")


def _image_id(client: _Client, name: str) -> str:
    try:
        return str(client.inspect_image(name)["Id"])
    except NotFound:
        return ""


def _load(client: _Client, archive: Path, name: str) -> None:
    with open(archive, "rb") as file:
        for line in client.load_image(file):
            if words := line.get("error") or (line.get("errorDetail") or {}).get("message"):
                raise EngineRefused(500, str(words))
            if name and (loaded := _LOADED.search(line.get("stream", ""))):
                client.tag(loaded[1], *parse_repository_tag(name))


def _credentials(client: _Client, image: str) -> tuple[Body, str]:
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


def _label_filters(labels: Mapping[str, str]) -> dict[str, list[str]]:
    return {"label": [f"{key}={value}" for key, value in labels.items()]}


def _seconds(at: Instant) -> str:
    """An instant as the engine takes it, exactly."""
    return f"{at // SECOND}.{at % SECOND:09d}"
