"""`--in-place`: what becomes of the containers that Compose runs on this machine, and how people are told, also of Swarm's."""

from __future__ import annotations

import contextlib
from collections.abc import Iterable, Iterator, Sequence

from stackd.api.control.service import NODES
from stackd.api.node import TAKE_IN_PLACE, ContainerView, InPlaceRequest
from stackd.api.rpc.method import Empty
from stackd.api.views import PlanView
from stackd.base.errors import Refused
from stackd.base.time import SECOND, Instant
from stackd.cli.core.invocation import Daemon
from stackd.cli.render.humanize import about, instant
from stackd.cli.stack_files import StackFile

_NEW_TASKS = ("create", "update", "scale")


def containers_in_place(daemon: Daemon, files: Iterable[StackFile], plan: PlanView) -> tuple[ContainerView, ...]:
    """The containers of Compose that run for services which get new tasks. Raises Refused if there are some where other nodes
    might get these tasks."""
    is_alone = len(daemon.call(NODES, Empty()).items) == 1
    try:
        found = daemon.call(TAKE_IN_PLACE, InPlaceRequest(stacks=tuple(file.spec for file in files))).items
    except Refused:
        if is_alone:
            raise
        return ()  # this node has no engine; others may have the swarm's
    if found and not is_alone:
        hint = "take them over first, and let the other nodes join afterwards"
        raise Refused("cli.in_place.nodes", "containers of Compose need a cluster of this node alone", hint=hint)
    changed = {service.name for service in plan.services if service.action in _NEW_TASKS}
    return tuple(one for one in found if one.service in changed)


@contextlib.contextmanager
def offered(daemon: Daemon, files: Sequence[StackFile]) -> Iterator[None]:
    """Let the tasks that the block asks for have the containers of these files' stacks; not if it fails."""
    if not files:
        yield
        return
    daemon.call(TAKE_IN_PLACE, InPlaceRequest(stacks=tuple(file.spec for file in files), offer=True))
    try:
        yield
    except BaseException:
        daemon.call(TAKE_IN_PLACE, InPlaceRequest(stacks=(), offer=True))
        raise


def replaced(containers: Iterable[ContainerView]) -> list[str]:
    """The names of those that will be stopped."""
    return [one.name for one in containers if one.fate == "replaced"]


def in_place_lines(containers: Sequence[ContainerView], now: Instant) -> Iterator[str]:
    """A line for each container: = goes on, or nobody notices, ! is replaced, ? stays beside."""
    width = max((len(_task(one)) for one in containers), default=0)
    for one in containers:
        where = f" on {one.node}" if one.node else ""
        match one.fate:
            case "adopted":
                age = about(max(0, now - instant(one.started_at)) / SECOND).lower()
                sign, words = "=", f"takes over {one.name}, which has run for {age}; no restart"
            case "followed":
                sign, words = "=", f"starts beside {one.name}{where}, and gets its clients; no request is lost"
            case "replaced":
                why = f"{', '.join(one.differences)} differ" if one.differences else "two tasks can't share data or ports"
                sign, words = "!", f"replaces {one.name}{where}, which is stopped first: {why}"
            case _:
                sign, words = "?", f"no task needs {one.name}: it goes on without stackd"
        yield f"{sign} {_task(one):{width}}  {words}"


def _task(one: ContainerView) -> str:
    return f"{one.service}.{one.slot}" if one.slot else one.service
