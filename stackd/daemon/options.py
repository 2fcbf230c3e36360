"""The daemon's startup options, and the observer interface through which it reports to its caller."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Protocol

from stackd.base.time import SECOND, Duration


@dataclass(frozen=True, slots=True, kw_only=True)
class UpOptions:
    """Options of `stackd up` and `stackd daemon`.

    - `source_dir` or `git`: the source. With neither, the daemon only serves.
    - `waits`: with an empty data directory, wait for a command to create or join a cluster, as `stackd daemon` does. Otherwise
      create a single-node cluster.
    - `waits_for_leader`: restart nothing while no leader is reachable.
    - `executor`: auto, docker or process. auto is resolved once per data directory.
    - `docker_host`: "" means $DOCKER_HOST or Docker's default socket.
    - `interval_ns`: the poll interval of a git source.
    - `metrics_address`, `hooks_address`: HOST:PORT, or "" to disable. The webhook certificate and key are files.
    - `docker_address`: HOST[:PORT] of the Docker-compatible API for clients with a certificate.
    - `page_address`: HOST:PORT of the dashboard for invited users. `page_url` is its public URL.
    - `listen`, `advertise`: HOST[:PORT] that the node listens on and advertises as a manager, or "" to keep the saved value.
    - `managers`: HOST[:PORT] of managers that may have moved. They are tried first, and a manager also looks there for
      unreachable peers.
    - `allowed`: the host access permitted to the repository's stack files, or () for the cluster default.
    """

    data_dir: Path
    source_dir: Path | None = None
    git: str | None = None
    ref: str = ""
    path: str = ""
    interval_ns: Duration = Duration(30 * SECOND)
    executor: str = "auto"
    docker_host: str = ""
    log_level: str = "warning"
    waits: bool = False
    waits_for_leader: bool = False
    metrics_address: str = ""
    hooks_address: str = ""
    docker_address: str = ""
    page_address: str = ""
    page_url: str = ""
    hooks_certificate: Path | None = None
    hooks_key: Path | None = None
    listen: str = ""
    advertise: str = ""
    managers: tuple[str, ...] = ()
    allowed: tuple[str, ...] = ()


class Observer(Protocol):
    """Receives status updates for the code that started the daemon. Methods are called on the daemon's event loop, and must be
    quick and not raise.
    """

    def ready(self, socket: Path, executor: str) -> None:
        """Report that the daemon's API is listening on `socket`. `executor` is how the node runs tasks (docker or process), or
        "" while it is in no cluster.
        """
        ...

    def note(self, message: str) -> None:
        """Show a one-sentence notice to the user."""
        ...
