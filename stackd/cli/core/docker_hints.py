"""Hints for Docker commands that stackd doesn't have: an explanation, and the stackd equivalent. No I/O.

Commands that merely have another name in stackd are aliases in their groups, and aren't listed here.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple


class DockerHint(NamedTuple):
    """The reason why a Docker command doesn't exist in stackd, and a hint about what to use instead."""

    why: str
    hint: str


_USE_STACK_FILE = "services are defined in stack files"
_NODES_PULL = "nodes pull images automatically when a task needs them"
_NO_BUILD = "stackd does not build images"
_TASKS_ARE_MANAGED = "tasks are managed through their services, which restart them when they exit"

_HINTS = {
    "create": DockerHint(_USE_STACK_FILE, "{stack_file}"),
    "compose": DockerHint(
        "stackd runs Compose files directly", "use `stackd apply -f {file}`, `stackd ps` and `stackd stack rm NAME`"
    ),
    "container": DockerHint(_TASKS_ARE_MANAGED, "run `stackd ps` to list tasks, or see `stackd service --help`"),
    "stop": DockerHint(_TASKS_ARE_MANAGED, "run `stackd service scale {name}=0` to stop all tasks of a service"),
    "kill": DockerHint(_TASKS_ARE_MANAGED, "run `stackd service scale {name}=0` to stop all tasks of a service"),
    "rm": DockerHint(
        _TASKS_ARE_MANAGED, "run `stackd service rm {name}` to remove a service, or `stackd stack rm` to remove a stack"
    ),
    "inspect": DockerHint(
        _TASKS_ARE_MANAGED, "run `stackd service inspect {name}` for a service, or `stackd node inspect` for a node"
    ),
    "start": DockerHint(_TASKS_ARE_MANAGED, "run `stackd service scale {name}=1` to start a service that was scaled to 0"),
    "restart": DockerHint(_TASKS_ARE_MANAGED, "run `stackd service update --force {name}` for a rolling restart of a service"),
    "attach": DockerHint(
        "tasks run without a terminal", "run `stackd service logs --follow {name}` to see the output of a service's tasks"
    ),
    "pull": DockerHint(_NODES_PULL, "add the image to a stack file and run `stackd apply -f FILE`"),
    "images": DockerHint(
        _NODES_PULL, "run `stackd image ls` on the node, or `docker image ls` for the images in its Docker Engine"
    ),
    "build": DockerHint(_NO_BUILD, "run `docker build`, then `stackd image push` to distribute the image to all nodes"),
    "push": DockerHint(
        "images are pushed to the cluster or to a registry",
        "run `stackd image push {name}` to distribute an image to all nodes",
    ),
    "login": DockerHint("registry logins apply to the whole cluster", "run `stackd registry login HOST`"),
    "logout": DockerHint("registry logins apply to the whole cluster", "run `stackd registry logout HOST`"),
    "volume create": DockerHint(
        "volumes are created on the node where a task first needs them", "declare the volume under `volumes:` in a stack file"
    ),
    "context": DockerHint(
        "contexts are issued by a manager", "see `stackd cluster ca user --help`, then use --context or $STACKD_CONTEXT"
    ),
}
_FILE_OPTIONS = ("-f", "--file", "-c", "--compose-file")


def find_docker_hint(command: Sequence[str], arguments: Sequence[str]) -> DockerHint | None:
    """Return advice for a user who typed a Docker command that stackd lacks, such as ("volume", "create"), or None if there is
    none. The suggested stackd command uses the names from the user's `arguments`.
    """
    found = _HINTS.get(" ".join(command))
    if found is None:
        return None
    placeholders = {"name": _first_name(arguments), "file": _value_of(arguments, _FILE_OPTIONS) or "compose.yaml"}
    if "{stack_file}" in found.hint:
        from stackd.cli.core.docker_run_hint import stack_file_hint

        return DockerHint(found.why, stack_file_hint(arguments))
    return DockerHint(found.why, found.hint.format(**{key: shlex.quote(word) for key, word in placeholders.items()}))


def _first_name(arguments: Sequence[str]) -> str:
    return next((word for word in arguments if not word.startswith("-")), "NAME")


def _value_of(arguments: Sequence[str], options: Sequence[str]) -> str:
    return next((value for option, value in pairwise(arguments) if option in options), "")
