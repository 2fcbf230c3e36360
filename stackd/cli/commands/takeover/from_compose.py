"""Support for `stackd apply --in-place`, which takes over running Docker Compose containers on this host. Also formats the
preview of what will happen to each existing Compose or Swarm container.
"""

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
from stackd.cli.render.humanize import human_duration, parse_instant
from stackd.cli.stack_files import StackFile

_NEW_TASKS = ("create", "update", "scale")


def containers_in_place(daemon: Daemon, files: Iterable[StackFile], plan: PlanView) -> tuple[ContainerView, ...]:
    """Return the running Docker Compose containers that `apply --in-place` would take over: those of the services that `plan`
    creates, updates or scales.

    Raises Refused if there are Compose containers and the cluster has other nodes, where the tasks might be scheduled.
    """
    is_single_node = len(daemon.call(NODES, Empty()).items) == 1
    try:
        found = daemon.call(TAKE_IN_PLACE, InPlaceRequest(stacks=tuple(file.spec for file in files))).items
    except Refused:
        if is_single_node:
            raise
        return ()  # this node has no Docker Engine; other nodes may still be in the swarm
    if found and not is_single_node:
        hint = "take over the containers first, then join the other nodes"
        raise Refused("cli.in_place.nodes", "taking over Compose containers requires a single-node cluster", hint=hint)
    changed = {service.name for service in plan.services if service.action in _NEW_TASKS}
    return tuple(one for one in found if one.service in changed)


@contextlib.contextmanager
def offer_containers(daemon: Daemon, files: Sequence[StackFile]) -> Iterator[None]:
    """Tell the local daemon that tasks created during the `with` block may take over the running Docker Compose containers of
    these stacks. Revoke that permission if the block raises.
    """
    if not files:
        yield
        return
    daemon.call(TAKE_IN_PLACE, InPlaceRequest(stacks=tuple(file.spec for file in files), offer=True))
    try:
        yield
    except BaseException:
        daemon.call(TAKE_IN_PLACE, InPlaceRequest(stacks=(), offer=True))
        raise


def replaced_names(containers: Iterable[ContainerView]) -> list[str]:
    """Return the names of the existing Compose or Swarm containers that `apply --in-place` will stop and replace."""
    return [one.name for one in containers if one.fate == "replaced"]


def in_place_lines(containers: Sequence[ContainerView], now: Instant) -> Iterator[str]:
    """Yield a line for each existing Compose or Swarm container that says what `apply --in-place` will do with it, marked =
    (taken over without interruption), ! (stopped and replaced) or ? (left unmanaged).
    """
    width = max((len(_task(one)) for one in containers), default=0)
    for one in containers:
        where = f" on {one.node}" if one.node else ""
        match one.fate:
            case "adopted":
                age = human_duration(max(0, now - parse_instant(one.started_at)) / SECOND).lower()
                sign, description = "=", f"takes over {one.name}, running for {age}; no restart"
            case "followed":
                sign, description = "=", f"starts alongside {one.name}{where} and takes over its traffic; no requests are lost"
            case "replaced":
                why = f"{', '.join(one.differences)} differ" if one.differences else "two tasks can't share data or ports"
                sign, description = "!", f"replaces {one.name}{where}, which is stopped first: {why}"
            case _:
                sign, description = "?", f"no task needs {one.name}: it keeps running, unmanaged by stackd"
        yield f"{sign} {_task(one):{width}}  {description}"


def _task(one: ContainerView) -> str:
    return f"{one.service}.{one.slot}" if one.slot else one.service
