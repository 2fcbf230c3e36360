"""Selects a node's task executor (Docker or host processes): from the options, from node.json, or by detecting a Docker Engine
once.
"""

from __future__ import annotations

import os
import stat
from importlib import import_module
from pathlib import Path

from stackd.agent.executor.base import Executor
from stackd.base.errors import Refused
from stackd.daemon.options import UpOptions
from stackd.daemon.state.identity import Identity

DOCKER = "docker"
PROCESS = "process"
AUTO = "auto"
_DEFAULT_SOCKET = "/var/run/docker.sock"


def docker_host(options: UpOptions, identity: Identity | None = None) -> str:
    """Return the Docker Engine's address: from the command-line options, the node's saved settings, $DOCKER_HOST or the default
    socket, in that order.
    """
    remembered = identity.docker_host if identity is not None else ""
    return options.docker_host or remembered or os.environ.get("DOCKER_HOST", "") or f"unix://{_DEFAULT_SOCKET}"


def choose_executor(options: UpOptions, identity: Identity | None, tasks_known: bool) -> str:
    """Return how this node runs its tasks: "docker", or "process" for running them without Docker.

    The option "auto" is resolved once and saved, so that the node doesn't lose track of its containers if Docker is down at a
    later start. Raises Refused("daemon.executor.changed") if the choice changes while tasks started the old way may be running.
    """
    if identity is None:
        return _detect_executor(options) if options.executor == AUTO else options.executor
    if options.executor in (AUTO, identity.executor):
        return identity.executor
    if tasks_known:
        raise Refused(
            "daemon.executor.changed",
            f"this node runs tasks with the {identity.executor} executor",
            hint=f"run `stackd down` first, or start it with --executor {identity.executor}",
        )
    return options.executor


def docker_address_of(options: UpOptions, identity: Identity | None) -> str:
    """Return the address of the node's Docker Engine, or "" if it has none. For a node in no cluster, return the address that
    it would use.
    """
    if identity is not None:
        return identity.docker_host if identity.executor == DOCKER else ""
    if options.executor == AUTO and not options.docker_host and not _is_usable(docker_host(options)):
        return ""
    return "" if options.executor == PROCESS else docker_host(options)


def _detect_executor(options: UpOptions) -> str:
    """Decide how a new node runs its tasks: with Docker if its address was given explicitly or its socket is usable and
    responds, and otherwise as host processes.
    """
    if options.docker_host:
        return DOCKER
    host = docker_host(options)
    if not host.startswith("unix://"):
        return DOCKER
    return DOCKER if _is_usable(host) and _responds(host) else PROCESS


def _is_usable(host: str) -> bool:
    """Return True if `host` is a Unix socket that this user can open. Other kinds of address are assumed to be usable."""
    path = host.removeprefix("unix://")
    try:
        return path == host or (stat.S_ISSOCK(os.stat(path).st_mode) and os.access(path, os.R_OK | os.W_OK))
    except OSError:
        return False


def _responds(host: str) -> bool:
    from stackd.agent.executor.docker import ping

    return ping(host)


def import_executor(options: UpOptions, identity: Identity | None) -> None:
    """Import the modules that run tasks (with or without Docker) ahead of time. This takes a tenth of a second, which delays
    nothing while the node is still waiting to join a cluster.
    """
    import_module(f"stackd.agent.executor.{choose_executor(options, identity, tasks_known=False)}")


def build_executor(identity: Identity, data_dir: Path) -> Executor:
    """Create the component that runs this node's tasks, as Docker containers or as host processes. Only the chosen one is
    imported.
    """
    if identity.executor == DOCKER:
        from stackd.agent.executor.docker import DockerExecutor

        return DockerExecutor(identity.docker_host, data_dir / "docker", hidden=data_dir)
    from stackd.agent.executor.process import ProcessExecutor

    return ProcessExecutor(data_dir / "process", hidden=data_dir)
