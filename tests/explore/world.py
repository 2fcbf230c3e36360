"""A cluster as users and hosts see it. The basic operations use only this interface, so they run on real daemons too."""

import math
from dataclasses import dataclass
from typing import NamedTuple, Protocol

from tests.explore.shapes import Build

NODES = (0, 1, 2)
"""Node 0 has the manager and the database, and is never lost."""

ENTRY_NODE = 0
"""The only entry node of a shape whose nodes probe each other."""

HEALTHY_SECONDS, UNHEALTHY_SECONDS, MIGRATION_SECONDS = 2, 12, 6
"""The time until a good build passes its health check, until a sick one is stopped by it, and that a migration takes."""

REPORT_SECONDS = 4
"""Enough for a regular health check on Docker, and its report."""

CRASHED, STOPPED, KILLED = 1, 143, 137
"""The exit codes of a bad build, of a process that stackd has stopped, and of one that was killed or lost with its node."""


@dataclass
class Process:
    """A task's program on a host. `role` is its service's name within `stack`."""

    stack: str
    role: str
    build: Build
    node: int
    healthy_at: float
    exit_code: int | None = None
    slot: str = ""
    secret: str = ""
    ended_at: float = math.inf
    started_at: float = math.inf
    service: str = ""
    published: tuple[int, ...] = ()
    data: tuple[str, ...] = ()
    """The volumes and host folders that it mounts."""

    def __str__(self):
        return f"{self.stack}_{self.role} {self.build} on node {self.node}"


class Definition(NamedTuple):
    """What a service is meant to run, as `stackd service ls` shows it."""

    build: Build
    replicas: int
    secrets: tuple = ()
    max_crashes: int = 0
    environment: tuple = ()


@dataclass
class Command:
    """A run of the `stackd` command. `exit_code` is None while it runs.

    `commit` is the commit that its user wants deployed, and `revision` is the deployment that stackd has made of it.
    """

    arguments: tuple[str, ...]
    exit_code: int | None = None
    output: str = ""
    revision: str = ""
    commit: str = ""
    started_at: float = 0
    ended_at: float = math.inf

    def __str__(self):
        return f"`stackd {' '.join(self.arguments)}`"


class World(Protocol):
    repository: str

    def now(self) -> float: ...

    def program(self, role: str, build: Build) -> dict:
        """Return the keys of a stack file that make a service run this program."""

    def push(self, files: dict[str, str]) -> str:
        """Commit the files, and return the commit's ID."""

    async def start(self, *arguments: str) -> Command:
        """Start `stackd`, and return when it has ended or has begun to wait for a result."""

    async def call(self, method, request):
        """Call the manager's API."""

    async def dashboard(self) -> dict:
        """Return the tables that a browser gets when it opens the dashboard."""

    def commit_statuses(self) -> dict[str, str]:
        """Return what the git host shows for each commit in production. A success is "converged"."""

    def processes(self) -> list[Process]:
        """Return every process that was ever started, oldest first."""

    def is_deploying(self) -> bool:
        """Return True while the manager says that a deployment or an update is in progress."""

    def replicas_of(self, service: str) -> int:
        """Return the number of replicas that a service is meant to have."""

    def kill(self, process: Process) -> None: ...

    async def set_drained(self, node: int, is_drained: bool) -> None: ...

    async def set_powered(self, node: int, is_powered: bool) -> None: ...

    async def change_leader(self) -> None:
        """Kill the leader, and wait until a new one has recovered the state from the log."""
