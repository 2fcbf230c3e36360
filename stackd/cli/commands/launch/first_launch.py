"""Collects what the offers of a first launch need to know about the server."""

from __future__ import annotations

import secrets
import subprocess

from stackd.base.errors import StackdError
from stackd.cli.commands.launch.session import Session
from stackd.cli.servers.server import Server
from stackd.cli.servers.system import survey
from stackd.launch.application import FirstLaunch

_LIST_VOLUMES = ("docker", "volume", "ls", "--quiet")
_LIST_SECONDS = 30
_SEED_BYTES = 32


class _Unlisted(Exception):
    """Docker may have volumes, but can't be asked. The text says why."""


def describe_first_launch(session: Session) -> FirstLaunch:
    facts = session.target.facts
    volumes = {volume.name for volume in facts.volumes}
    why_unlisted = ""
    try:
        volumes.update(_docker_volumes(session))
    except _Unlisted as cause:
        why_unlisted = str(cause)
    return FirstLaunch(
        seed=secrets.token_bytes(_SEED_BYTES),
        volumes=frozenset(volumes),
        targets=facts.backup_targets,
        has_one_node=len(facts.nodes) <= 1,
        why_unlisted=why_unlisted,
    )


def _docker_volumes(session: Session) -> list[str]:
    """Return the volumes of the server's Docker, which Compose or the user may have filled. Raises _Unlisted."""
    target = session.target
    if target.facts.nodes and not any("docker" in node.executors for node in target.facts.nodes):
        return []
    if target.server and target.has_docker:
        return target.server.run(*_LIST_VOLUMES).split()
    if target.server:
        return _volumes_before_installation(target.server)
    if not target.is_connected:  # a dry run without any server
        return []
    if not session.invocation.is_local:
        raise _Unlisted("that needs --server")
    try:
        done = subprocess.run(
            _LIST_VOLUMES, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=False, timeout=_LIST_SECONDS
        )
    except OSError as error:  # a node runs its tasks on Docker, so only the client is missing
        raise _Unlisted(f"cannot run docker: {error.strerror}") from error
    except subprocess.TimeoutExpired as error:
        raise _Unlisted(f"docker gave no answer within {_LIST_SECONDS} seconds") from error
    if done.returncode:
        raise _Unlisted(done.stderr.strip().partition("\n")[0] or f"docker exited with {done.returncode}")
    return done.stdout.split()


def _volumes_before_installation(server: Server) -> list[str]:
    """Return the volumes of a server that a dry run hasn't prepared, and that may have no Docker yet. Raises _Unlisted."""
    if not survey(server).has_docker:
        return []
    try:
        return server.run(*_LIST_VOLUMES).split()
    except StackdError as error:
        raise _Unlisted(error.message) from error
