"""A Docker engine for the event loop: blocking calls in bounded lanes of threads, and one thread that follows its events.

It knows the engine's API and nothing of tasks' lives: it speaks container ids and the records of `spec`. Calls fail with
`EngineRefused` or a TaskFault, as `client` says.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import logging
import os
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path
from typing import Protocol, TypeVar

from stackd.agent.executor.docker.engine.client import (
    AWAY,
    Client,
    LogStream,
    check_address,
    engine_away,
    find_home,
    image_id_of,
    load_images,
    pull_image,
    translated,
)
from stackd.agent.executor.docker.engine.container_config import TASK_LABEL, ApiVersion, Body
from stackd.agent.executor.docker.engine.host_network import Home
from stackd.agent.executor.docker.engine.records import (
    WATCHED_ACTIONS,
    Container,
    ContainerEvent,
    container_of,
    description_of,
    event_of,
    instant_of,
)
from stackd.base.ids import TaskId
from stackd.base.time import SECOND, Instant
from stackd.engine.state.values import NodeDescription
from stackd.util.retry import Backoff

T = TypeVar("T")

log = logging.getLogger(__name__)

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


class Listener(Protocol):
    """Who is told of the engine; called in the event loop, in order."""

    def connected(self, description: NodeDescription) -> None:
        """The engine answers. Events follow; whatever happened before is to be looked up."""
        ...

    def disconnected(self) -> None: ...

    def event(self, event: ContainerEvent) -> None: ...


class DockerEngine:
    """One engine at `base_url` (`unix:///run/docker.sock`, `tcp://host:port`). Raises StackdError("agent.docker.host") on a
    URL that can't be one. Calls return concurrent futures: a started call can't be taken back, only no longer awaited."""

    def __init__(self, base_url: str) -> None:
        check_address(base_url)
        self._base_url = base_url
        # Not by label: a container that was taken over has none of ours.
        self._filters = {"type": ["container"], "event": list(WATCHED_ACTIONS)}
        self._client: Client | None = None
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
        return self.submit(Lane.PING, Client.ask_all_parts if thorough else Client.ask_soon)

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
        return self.submit(Lane.REMOVE, lambda client: client.drop_volume(name))

    def volume(self, name: str, *, make: bool) -> Future[Body | None]:
        """A volume as the engine describes it; None if there is none, which `make` changes."""
        return self.submit(Lane.CONTROL, lambda client: client.find_volume(name, make=make))

    def image(self, name: str) -> Future[Body]:
        """The settings of an image that the engine has."""
        return self.submit(Lane.CREATE, lambda client: client.inspect_image(name)["Config"] or {})

    def inspect(self, container_id: str) -> Future[Container]:
        return self.submit(Lane.CONTROL, lambda client: container_of(client.inspect_container(container_id)))

    def find(self, labels: Mapping[str, str]) -> Future[dict[str, TaskId]]:
        """The containers with all these labels, running or not: id -> task."""
        filters = _label_filters(labels)

        def listing(client: Client) -> dict[str, TaskId]:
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

        def listing(client: Client) -> list[Mapping[str, str]]:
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
        return self.submit(Lane.PULL, lambda client: pull_image(client, image, platform, credentials))

    def image_id(self, name: str) -> Future[str]:
        """The id of an image; "" if there is none of this name."""
        return self.submit(Lane.CONTROL, lambda client: image_id_of(client, name))

    def load(self, archive: Path, name: str = "") -> Future[None]:
        """Take the images of an archive. `name` is for one that has none there."""
        return self.submit(Lane.PULL, lambda client: load_images(client, archive, name))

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

    def submit(self, lane: Lane, operation: Callable[[Client], T]) -> Future[T]:
        """Have a thread of the lane ask something of docker-py's client. Raises TaskFault while the engine is away."""
        client = self._client
        if client is None or self._closing.is_set():
            raise engine_away("no connection")
        return self._pools[lane].submit(translated, client, operation)

    def _follow(self, loop: asyncio.AbstractEventLoop, listener: Listener, place: Path) -> None:
        """The thread behind `watch`. Subscribing precedes `connected`, so that nothing falls between the two."""

        def tell(callback: Callable[..., None], *arguments: object) -> None:
            with contextlib.suppress(RuntimeError):  # the loop has closed: nobody listens any more
                loop.call_soon_threadsafe(callback, *arguments)

        backoff = Backoff(*RECONNECT_SECONDS)
        while not self._closing.is_set():
            try:
                client = Client(self._base_url)
                info = client.info()
                events = client.events(since=_seconds(instant_of(info["SystemTime"])), filters=self._filters, decode=True)
                self._root = info.get("DockerRootDir", "") if self._base_url.startswith("unix:") else ""
                self.home = find_home(client, info, place) if self._base_url.startswith("unix:") else None
                self._client = client
                backoff.reset()
                tell(listener.connected, description_of(info))
                for message in events:
                    tell(listener.event, event_of(message))
            except AWAY:
                pass
            except Exception:  # without this thread no exit would ever be seen again
                log.exception("engine not understood: host=%s", self._base_url)
            self._client = None
            tell(listener.disconnected)
            self._closing.wait(backoff.next_delay())


def _label_filters(labels: Mapping[str, str]) -> dict[str, list[str]]:
    return {"label": [f"{key}={value}" for key, value in labels.items()]}


def _seconds(at: Instant) -> str:
    """An instant as the engine takes it, exactly."""
    return f"{at // SECOND}.{at % SECOND:09d}"
