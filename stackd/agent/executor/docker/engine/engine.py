"""Asynchronous access to a Docker Engine: blocking calls run in bounded thread pools, and one thread reads the events.

This module deals in container IDs and the types of `records`, and knows nothing about task lifecycles. Calls fail with
`DockerApiError` or TaskFault, as described in `client`.
"""

from __future__ import annotations

import asyncio
import contextlib
import enum
import logging
import os
import re
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Protocol

from stackd.agent.executor.docker.engine.client import (
    CONNECTION_ERRORS,
    DockerApiClient,
    LogStream,
    call_translating_errors,
    check_address,
    detect_engine_network,
    engine_unavailable,
    image_id_of,
    load_images,
    pull_image,
)
from stackd.agent.executor.docker.engine.container_config import TASK_LABEL, ApiVersion, Body
from stackd.agent.executor.docker.engine.external_stop import HISTORY_EVENTS, EngineHistory
from stackd.agent.executor.docker.engine.host_network import EngineNetwork, Obstacle
from stackd.agent.executor.docker.engine.image_store import find_image_root, uses_containerd_store
from stackd.agent.executor.docker.engine.parent_cgroup import ParentCgroup, choose_parent_cgroup, prepare_parent_cgroup
from stackd.agent.executor.docker.engine.records import (
    WATCHED_ACTIONS,
    ContainerEvent,
    ContainerInfo,
    parse_container,
    parse_description,
    parse_event,
)
from stackd.agent.executor.docker.engine.volume_aliases import VolumeAliases, anonymous_volumes
from stackd.base.ids import TaskId
from stackd.base.time import SECOND, Instant
from stackd.engine.state.values import NodeDescription
from stackd.images.model import Platform
from stackd.util.retry import Backoff
from stackd.util.timestamps import parse_timestamp

log = logging.getLogger(__name__)

RECONNECT_SECONDS = (0.1, 1.0)
"""Initial and maximum delay between attempts to reconnect to the Docker Engine."""


class Lane(enum.Enum):
    """A category of Docker calls. Each has its own bounded thread pool, so that slow calls don't block other categories."""

    PING = "ping"
    CONTROL = "control"
    CREATE = "create"
    START = "start"
    REMOVE = "remove"
    PULL = "pull"
    LOGS = "logs"


LANE_THREADS = {
    # One ping every few seconds. It must not queue behind calls that are stuck on a hung dockerd.
    Lane.PING: 1,
    # Inspect, list and kill take milliseconds each.
    Lane.CONTROL: 4,
    # A create takes about 10 ms, and more concurrency doesn't help.
    Lane.CREATE: 4,
    # A start takes 200 ms. Starting 20 containers on two cores takes 4.2 s serially, 2.6 s with 4 threads and 2.4 s with 8; 20
    # threads are slower again.
    Lane.START: 8,
    # Removal is cheap and never urgent, and must not slow down starts.
    Lane.REMOVE: 2,
    # A pull can take minutes. Docker itself also downloads at most 3 layers at once.
    Lane.PULL: 3,
    # Each followed log blocks one thread, so this equals the node's limit of log streams (`agent.logs`).
    Lane.LOGS: 128,
}


class EngineListener(Protocol):
    """Receives Docker connection changes and container events. Its methods are called in order, in the event loop."""

    def connected(self, description: NodeDescription) -> None:
        """Handle a new connection to Docker. Earlier events were missed, so the listener must inspect its containers."""
        ...

    def disconnected(self) -> None: ...

    def event(self, event: ContainerEvent) -> None: ...


class DockerEngine:
    """The Docker Engine at `base_url`, such as `unix:///run/docker.sock` or `tcp://host:port`.

    Raises StackdError("agent.docker.host") for an invalid URL. Calls return concurrent futures, and can't be cancelled once
    they have started.
    """

    def __init__(self, base_url: str) -> None:
        check_address(base_url)
        self._base_url = base_url
        # Don't filter by label, because adopted containers have no stackd labels.
        self._filters = {"type": ["container"], "event": list(WATCHED_ACTIONS)}
        self._client: DockerApiClient | None = None
        self._root = ""
        """Docker's data root directory, or "" if Docker runs on another host."""
        self.image_root = ""
        """The directory of its images and layers, or "". With the containerd store, it may be on another disk."""
        self.uses_containerd_store = False
        self.root_owner = 0, 0
        """The host's UID and GID of root in containers, which `userns-remap` changes."""
        self.parent_cgroup: ParentCgroup | None = None
        self.network: EngineNetwork | None = None
        """Docker's network settings, or None if Docker doesn't share this host's network namespace."""
        self.network_obstacle: Obstacle | None = None
        """The reason why Docker's containers can't use stackd's networks, if there is one."""
        self._closing = threading.Event()
        self._pools = {lane: ThreadPoolExecutor(LANE_THREADS[lane], f"docker-{lane.value}") for lane in Lane}
        self._watcher: threading.Thread | None = None

    def watch(self, loop: asyncio.AbstractEventLoop, listener: EngineListener, data_dir: Path) -> None:
        """Stream Docker's container events to `listener` in `loop` until `close`, reconnecting as needed. The first attempt is
        made at once.

        `data_dir` is a stackd directory, used to test whether Docker can mount stackd's entrypoint wrapper from it.
        """
        arguments = (loop, listener, data_dir)
        self._watcher = threading.Thread(target=self._read_events, args=arguments, name="docker-events", daemon=True)
        self._watcher.start()

    async def close(self) -> None:
        """Close all streams and shut down the thread pools, without waiting for calls in flight."""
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
        """Return the newest API version of the engine. Raises TaskFault while Docker is unavailable."""
        if self._client is None:
            raise engine_unavailable("no connection")
        major, _, minor = self._client.newest_api.partition(".")
        return int(major), int(minor)

    def ping(self, *, thorough: bool = False) -> Future[None]:
        """Check that dockerd responds within PING_SECONDS. With `thorough`, also check containerd, at ten times the cost."""
        return self.submit(Lane.PING, DockerApiClient.check_components if thorough else DockerApiClient.check_alive)

    def features(self) -> Future[tuple[str, ...]]:
        """Return the features of the node's description, which change as plugins come and go."""
        return self.submit(Lane.CONTROL, lambda client: parse_description(client.info(), client.managed_plugins()).features)

    def detect_network(self, client: DockerApiClient, info: Body, data_dir: Path) -> None:
        """Determine `network` and `network_obstacle`, given Docker's `GET /info` response. This blocks."""
        self.network, self.network_obstacle = detect_engine_network(self._base_url, client, info, data_dir)

    @property
    def data_root(self) -> str:
        """Return Docker's data root directory, or "" if Docker runs on another host or has not responded yet."""
        return self._root

    @property
    def aliases(self) -> VolumeAliases:
        return VolumeAliases(self._root)

    @property
    def free_bytes(self) -> int | None:
        """Return the free bytes on the fuller of Docker's disks, or None if its directories aren't visible from here."""
        free = []
        for directory in {self._root, self.image_root} - {""}:
            with suppress(OSError):
                disk = os.statvfs(directory)
                lacks_inodes = disk.f_files and not disk.f_ffree
                free.append(0 if lacks_inodes else disk.f_bfree * disk.f_frsize)
        return min(free, default=None)

    def create(self, name: str, body: Body, platform: str) -> Future[str]:
        """Create a container and return its ID. An empty `platform` uses the image's platform."""
        return self.submit(
            Lane.CREATE, lambda client: str(client.create_container_from_config(body, name, platform or None)["Id"])
        )

    def connect(self, network: str, container_id: str, endpoint: Body) -> Future[None]:
        """Connect a container to an additional network."""
        return self.submit(Lane.CREATE, lambda client: client.join_network(network, container_id, endpoint))

    def start(self, container_id: str) -> Future[None]:
        """Start a container. Does nothing if it is already running."""
        return self.submit(Lane.START, lambda client: client.start(container_id))

    def kill(self, container_id: str, signal: str) -> Future[None]:
        return self.submit(Lane.CONTROL, lambda client: client.kill(container_id, signal))

    def pause(self, container_id: str) -> Future[None]:
        return self.submit(Lane.CONTROL, lambda client: client.pause(container_id))

    def unpause(self, container_id: str) -> Future[None]:
        return self.submit(Lane.CONTROL, lambda client: client.unpause(container_id))

    def remove(self, container_id: str, *, is_foreign: bool) -> Future[None]:
        """Kill and remove a container with its anonymous volumes, except those that have got an alias.

        Those of a container that Compose or Swarm has created stay, because a stack file may mount them by name.
        """

        def remove(client: DockerApiClient) -> None:
            kept = self.aliases.by_volume()
            if is_foreign or not kept:
                client.remove_container(container_id, v=not is_foreign, force=True)
                return
            volumes = anonymous_volumes(client.inspect_container(container_id))
            client.remove_container(container_id, v=kept.keys().isdisjoint(volumes), force=True)
            for volume in sorted(volumes - kept.keys()):
                client.drop_volume(volume)

        return self.submit(Lane.REMOVE, remove)

    def remove_volume(self, name: str) -> Future[None]:
        """Delete a named volume, if it exists."""

        def remove(client: DockerApiClient) -> None:
            client.drop_volume(self.aliases.resolve(name))
            self.aliases.remove(name)

        return self.submit(Lane.REMOVE, remove)

    def volume(self, name: str, *, make: bool) -> Future[Body | None]:
        """Return a volume's inspect data, or None if it doesn't exist. With `make`, create a missing volume."""

        def find(client: DockerApiClient) -> Body | None:
            if make:
                self.aliases.remove_if_dangling(name)
            found = client.find_volume(self.aliases.resolve(name), make=make)
            return found and {**found, "Name": name}

        return self.submit(Lane.CONTROL, find)

    def local_volumes(self) -> Future[list[Body]]:
        """Return the inspect data of all volumes of the local driver."""

        def find(client: DockerApiClient) -> list[Body]:
            return self.aliases.with_aliases(client.volumes({"driver": "local"})["Volumes"] or ())

        return self.submit(Lane.CONTROL, find)

    def all_volumes(self) -> Future[Body]:
        """Return the `Volumes` of all drivers, and `Warnings` about the plugins that have failed to list theirs."""
        return self.submit(Lane.CONTROL, lambda client: client.volumes())

    def image(self, name: str) -> Future[tuple[Body, Platform]]:
        """Return the `Config` section and the platform of a local image."""

        def read(client: DockerApiClient) -> tuple[Body, Platform]:
            found = client.inspect_image(name)
            return found["Config"] or {}, Platform(found.get("Os") or "linux", found.get("Architecture", ""))

        return self.submit(Lane.CREATE, read)

    def inspect(self, container_id: str) -> Future[ContainerInfo]:
        return self.submit(Lane.CONTROL, lambda client: parse_container(client.inspect_container(container_id)))

    def history(self) -> Future[EngineHistory]:
        """Return the recent events that the Docker Engine still has in memory."""

        def read(client: DockerApiClient) -> EngineHistory:
            info = client.info()
            messages = client.events(since="1", until=_seconds(parse_timestamp(info["SystemTime"])), decode=True)
            with contextlib.closing(messages):
                events = [parse_event(message) for message in islice(messages, HISTORY_EVENTS)]
            return EngineHistory(events, bool(info.get("LiveRestoreEnabled")))

        return self.submit(Lane.CONTROL, read)

    def find(self, labels: Mapping[str, str]) -> Future[dict[str, TaskId]]:
        """Return a mapping from container ID to task ID for all containers with these labels, including stopped ones."""
        filters = _label_filters(labels)

        def listing(client: DockerApiClient) -> dict[str, TaskId]:
            found = client.containers(all=True, filters=filters)
            return {item["Id"]: TaskId(item["Labels"].get(TASK_LABEL, "")) for item in found}

        return self.submit(Lane.CONTROL, listing)

    def labels(self, labels: Mapping[str, str]) -> Future[dict[str, Mapping[str, str]]]:
        """Return the labels of each container that matches `labels` by its ID, including stopped ones."""
        filters = _label_filters(labels)
        return self.submit(
            Lane.CONTROL, lambda client: {item["Id"]: item["Labels"] for item in client.containers(all=True, filters=filters)}
        )

    def labels_of_running(self, label: str) -> Future[list[Mapping[str, str]]]:
        """Return the labels of each running container that has `label`, with any value."""
        return self.submit(
            Lane.CONTROL, lambda client: [item["Labels"] for item in client.containers(filters={"label": [label]})]
        )

    def labels_of_publishing(self, labels: Mapping[str, str]) -> Future[list[Mapping[str, str]]]:
        """Return the labels of each running container that matches `labels` and publishes ports."""
        filters = _label_filters(labels)

        def listing(client: DockerApiClient) -> list[Mapping[str, str]]:
            found = client.containers(filters=filters)
            return [item["Labels"] for item in found if any(port.get("PublicPort") for port in item.get("Ports") or ())]

        return self.submit(Lane.CONTROL, listing)

    def networks(self, labels: Mapping[str, str]) -> Future[list[Mapping[str, str]]]:
        """Return the labels of each network that matches `labels`."""
        filters = _label_filters(labels)
        return self.submit(Lane.CONTROL, lambda client: [item["Labels"] for item in client.networks(filters=filters)])

    def create_network(self, body: Body) -> Future[None]:
        return self.submit(Lane.CONTROL, lambda client: client.make_network(body))

    def remove_network(self, name: str) -> Future[None]:
        return self.submit(Lane.CONTROL, lambda client: client.remove_network(name))

    def pull(self, image: str, platform: str, credentials: Mapping[str, str] | None = None) -> Future[None]:
        """Pull an image, by default with the daemon user's Docker credentials. Errors during the pull raise DockerApiError
        too.
        """
        return self.submit(Lane.PULL, lambda client: pull_image(client, image, platform, credentials))

    def image_id(self, name: str) -> Future[str]:
        """Return an image's ID, or "" if no image has this name."""
        return self.submit(Lane.CONTROL, lambda client: image_id_of(client, name))

    def load(self, archive: Path, name: str = "") -> Future[None]:
        """Load the images of an archive. If `name` is given, tag the loaded image with it."""
        return self.submit(Lane.PULL, lambda client: load_images(client, archive, name))

    def open_logs(self, container_id: str, *, follow: bool, tail: int, since: Instant) -> Future[LogStream]:
        """Open a container's log, with timestamps. A negative `tail` returns all lines."""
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

    def run[T](self, work: Callable[[], T]) -> Future[T]:
        """Run a blocking log read in the thread pool for logs."""
        return self._pools[Lane.LOGS].submit(work)

    def submit[T](self, lane: Lane, operation: Callable[[DockerApiClient], T]) -> Future[T]:
        """Run a docker-py operation in the thread pool for its category of calls (`lane`), such as pulls or starts. Raises
        TaskFault while Docker is unavailable.
        """
        client = self._client
        if client is None or self._closing.is_set():
            raise engine_unavailable("no connection")
        return self._pools[lane].submit(call_translating_errors, client, operation)

    def _read_events(self, loop: asyncio.AbstractEventLoop, listener: EngineListener, data_dir: Path) -> None:
        """Read Docker's event stream in a thread and pass it to `listener`, reconnecting as needed. The subscription starts
        before `listener.connected` is called, so that no event is lost in between.
        """

        def notify(callback: Callable[..., None], *arguments: object) -> None:
            with contextlib.suppress(RuntimeError):  # the event loop is closed
                loop.call_soon_threadsafe(callback, *arguments)

        backoff = Backoff(*RECONNECT_SECONDS)
        while not self._closing.is_set():
            try:
                client = DockerApiClient(self._base_url)
                info = client.info()
                events = client.events(since=_seconds(parse_timestamp(info["SystemTime"])), filters=self._filters, decode=True)
                self.root_owner = remapped_root(info)
                self._root = info.get("DockerRootDir", "") if self._base_url.startswith("unix:") else ""
                self.image_root = find_image_root(info) if self._root else ""
                self.uses_containerd_store = uses_containerd_store(info)
                self.parent_cgroup = prepare_parent_cgroup(choose_parent_cgroup(info)) if self._root else None
                self.detect_network(client, info, data_dir)
                description = parse_description(info, client.managed_plugins())
                self._client = client
                backoff.reset()
                notify(listener.connected, description)
                for message in events:
                    notify(listener.event, parse_event(message))
            except CONNECTION_ERRORS:
                pass
            except Exception:  # this thread must survive, or no container exit would be noticed again
                log.exception("unexpected response from Docker: host=%s", self._base_url)
            self._client = None
            notify(listener.disconnected)
            self._closing.wait(backoff.next_delay())


def _label_filters(labels: Mapping[str, str]) -> dict[str, list[str]]:
    return {"label": [f"{key}={value}" for key, value in labels.items()]}


def _seconds(at: Instant) -> str:
    """Format an instant as a Docker timestamp with nanosecond precision."""
    return f"{at // SECOND}.{at % SECOND:09d}"


def remapped_root(info: Body) -> tuple[int, int]:
    """Return the host's UID and GID of root in containers. With `userns-remap`, Docker names its data directory after them."""
    found = re.search(r"/(\d+)\.(\d+)$", info.get("DockerRootDir", ""))
    return (int(found[1]), int(found[2])) if found and "name=userns" in (info.get("SecurityOptions") or ()) else (0, 0)
