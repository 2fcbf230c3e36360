"""What to type here for a command that people know from Docker and that stackd doesn't have. Pure: words in, a sentence and a
hint out.

Commands that do the same under another name are aliases of their groups, and not in this table.
"""

from __future__ import annotations

import shlex
from collections.abc import Sequence
from itertools import pairwise
from typing import NamedTuple


class Instead(NamedTuple):
    """Why there is no such command, and what does the job."""

    why: str
    hint: str


_WRITTEN = "a service is written in a stack file"
_BY_NODES = "nodes pull images by themselves, when a task needs one"
_READY_MADE = "stackd runs images and doesn't build them"
_HAND = "tasks belong to services, and one that ends is started again"

_INSTEAD = {
    "run": Instead(_WRITTEN, "{stack_file}"),
    "create": Instead(_WRITTEN, "{stack_file}"),
    "compose": Instead("stackd runs Compose files itself", "`stackd apply -f {file}`, `stackd ps`, `stackd stack rm NAME`"),
    "container": Instead(_HAND, "`stackd ps` lists them, `stackd service --help` has what can be done"),
    "stop": Instead(_HAND, "`stackd service scale {name}=0` stops all tasks of a service"),
    "kill": Instead(_HAND, "`stackd service scale {name}=0` stops all tasks of a service"),
    "rm": Instead(_HAND, "`stackd service rm {name}` removes a service, `stackd stack rm` a whole stack"),
    "inspect": Instead(_HAND, "`stackd service inspect {name}` shows a service, `stackd node inspect` a node"),
    "start": Instead(_HAND, "`stackd service scale {name}=1` starts a service that was scaled to 0"),
    "restart": Instead(_HAND, "`stackd service update --force {name}` replaces all tasks of a service, one after the other"),
    "attach": Instead("tasks run without a terminal", "`stackd service logs --follow {name}` shows what one says"),
    "pull": Instead(_BY_NODES, "name it in a stack file, and `stackd apply -f FILE`"),
    "images": Instead(_BY_NODES, "`stackd image ls` on the node shows those it has, `docker image ls` those of its engine"),
    "build": Instead(_READY_MADE, "`docker build` makes one, `stackd image push` lets all nodes have it"),
    "push": Instead("images go to the cluster itself, or to a registry", "`stackd image push {name}` lets all nodes have one"),
    "login": Instead("the cluster logs in for all of its nodes", "`stackd registry login HOST`"),
    "logout": Instead("the cluster logs in for all of its nodes", "`stackd registry logout HOST`"),
    "volume create": Instead(
        "a volume is made on the node where a task first needs it", "name it under `volumes:` in a stack file"
    ),
    "context": Instead("a context is made on a manager", "`stackd cluster ca user --help`; then --context or $STACKD_CONTEXT"),
}
_FILE_OPTIONS = ("-f", "--file", "-c", "--compose-file")


def instead_of(command: Sequence[str], arguments: Sequence[str]) -> Instead | None:
    """How to do what `command` (such as "service", "create") does in Docker, with names taken from `arguments`; None if there
    is nothing to say."""
    found = _INSTEAD.get(" ".join(command))
    if found is None:
        return None
    words = {"name": _first_name(arguments), "file": _value_of(arguments, _FILE_OPTIONS) or "compose.yaml"}
    if "{stack_file}" in found.hint:
        from stackd.cli.core.docker_run_hint import stack_file_hint

        return Instead(found.why, stack_file_hint(arguments))
    return Instead(found.why, found.hint.format(**{key: shlex.quote(word) for key, word in words.items()}))


def _first_name(arguments: Sequence[str]) -> str:
    return next((word for word in arguments if not word.startswith("-")), "NAME")


def _value_of(arguments: Sequence[str], options: Sequence[str]) -> str:
    return next((value for option, value in pairwise(arguments) if option in options), "")
