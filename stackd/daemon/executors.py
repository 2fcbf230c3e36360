"""Selects a node's task executor (Docker or host processes): from the options, from node.json, or by detecting a Docker Engine
once.
"""

from __future__ import annotations

import errno
import os
import socket
import stat
from pathlib import Path

from stackd.agent.executor.base import Executor
from stackd.base.errors import Refused
from stackd.daemon.options import UpOptions
from stackd.daemon.state.identity import Identity
from stackd.engine.state.values import NodeWarning
from stackd.util.imports import import_serially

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
            hint=f"start the daemon with --executor {identity.executor}; to change the executor, run `stackd down` or, "
            "in a cluster, `stackd cluster leave` first",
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
    """Decide how a new node runs its tasks: with Docker if its address was given explicitly or something listens on its
    socket, and otherwise as host processes.

    Docker doesn't have to answer. If systemd starts it on demand, that can take any time, and this choice lasts.
    """
    if options.docker_host:
        return DOCKER
    host = docker_host(options)
    if not host.startswith("unix://"):
        return DOCKER
    return DOCKER if _is_usable(host) and _is_listening(host) else PROCESS


def _is_usable(host: str) -> bool:
    """Return True if `host` is a Unix socket that this user can open. Other kinds of address are assumed to be usable."""
    path = host.removeprefix("unix://")
    try:
        return path == host or (stat.S_ISSOCK(os.stat(path).st_mode) and os.access(path, os.R_OK | os.W_OK))
    except OSError:
        return False


def _is_listening(host: str) -> bool:
    """Return True if a program accepts connections on the Unix socket `host`."""
    with socket.socket(socket.AF_UNIX, socket.SOCK_STREAM | socket.SOCK_NONBLOCK) as client:
        return client.connect_ex(host.removeprefix("unix://")) in (0, errno.EAGAIN)  # EAGAIN: its backlog is full


def executor_warnings(options: UpOptions, identity: Identity) -> tuple[NodeWarning, ...]:
    """Return a warning if the node runs tasks as processes although Docker is installed, unless the user chose that with
    `--executor`.

    The socket isn't connected to, because that would make systemd start a Docker that its administrator has stopped.
    """
    host = docker_host(options)
    path = Path(host.removeprefix("unix://"))
    if identity.executor != PROCESS or identity.is_executor_explicit or not os.path.exists(path) or not path.is_socket():
        return ()
    if _is_usable(host):
        cause, first = "Docker was not running, or was slow to answer, when the node first started", "make sure it is running"
    else:
        cause, first = f"this user has no permission to use {path}", "run `sudo usermod -aG docker $USER` and log in again"
    hint = (
        f"to use Docker, {first}; back up the node's volumes, because Docker can't use them; remove the node's tasks with "
        "`stackd down` or, in a cluster, `stackd cluster leave`; restart the daemon with `--executor docker`; and deploy or "
        "join again. To keep running tasks without Docker, restart the daemon once with `--executor process`"
    )
    effect = "the node runs tasks as processes instead of Docker containers, although Docker is installed"
    return (NodeWarning(code="daemon.executor.fallback", effect=effect, cause=cause, hint=hint),)


def import_executor(options: UpOptions, identity: Identity | None) -> None:
    """Import the modules that run tasks (with or without Docker) ahead of time. This takes a tenth of a second, which delays
    nothing while the node is still waiting to join a cluster.
    """
    import_serially(f"stackd.agent.executor.{choose_executor(options, identity, tasks_known=False)}")


def executor_dir(identity: Identity, data_dir: Path) -> Path:
    """Return the directory in which this node's executor keeps its state."""
    return data_dir / ("docker" if identity.executor == DOCKER else "process")


def build_executor(identity: Identity, data_dir: Path) -> Executor:
    """Create the component that runs this node's tasks, as Docker containers or as host processes. Only the chosen one is
    imported.
    """
    if identity.executor == DOCKER:
        from stackd.agent.executor.docker import DockerExecutor

        return DockerExecutor(identity.docker_host, executor_dir(identity, data_dir), hidden=data_dir)
    from stackd.agent.executor.process import ProcessExecutor

    return ProcessExecutor(executor_dir(identity, data_dir), hidden=data_dir)
