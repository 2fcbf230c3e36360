"""Collects what the offers of a first launch need to know about the server."""

from __future__ import annotations

import secrets
import subprocess

from stackd.cli.commands.launch.session import Session
from stackd.launch.application import FirstLaunch

_LIST_VOLUMES = ("docker", "volume", "ls", "--quiet")
_SEED_BYTES = 32


def describe_first_launch(session: Session) -> FirstLaunch:
    facts = session.target.facts
    return FirstLaunch(
        seed=secrets.token_bytes(_SEED_BYTES),
        volumes=frozenset((*(volume.name for volume in facts.volumes), *_docker_volumes(session))),
        targets=facts.backup_targets,
        has_one_node=len(facts.nodes) <= 1,
    )


def _docker_volumes(session: Session) -> list[str]:
    """Return the volumes of the server's Docker, if that can be asked. Compose or the user may have filled one."""
    target = session.target
    if target.facts.nodes and not any("docker" in node.executors for node in target.facts.nodes):
        return []
    if target.server:
        return target.server.run(*_LIST_VOLUMES).split() if target.has_docker else []
    if not (target.is_connected and session.invocation.is_local):
        return []
    try:
        return subprocess.run(
            _LIST_VOLUMES, stdin=subprocess.DEVNULL, capture_output=True, text=True, check=True
        ).stdout.split()
    except OSError, subprocess.CalledProcessError:
        return []
