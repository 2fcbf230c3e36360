"""Chooses among a route's tasks while they have two versions, so that a page finds its assets (design/routes). Pure.

A relieved task isn't marked as HAProxy's `backup`, which is used only once all other servers are marked down.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import cycle
from typing import NamedTuple

from stackd.base.ids import TaskId
from stackd.ingress.desired_state import RouteBackend

ASSET_EXTENSIONS = (
    *("js", "mjs", "css", "map", "wasm"),
    *("woff", "woff2", "ttf", "otf", "eot"),
    *("png", "jpg", "jpeg", "gif", "svg", "webp", "avif", "ico"),
)
"""The ends of the paths for which a 404 is tried on the other version. `json` is missing, because APIs use it."""


class FirstChoice(NamedTuple):
    """A task that gets new requests, and the one that gets them while it can't be reached."""

    task: RouteBackend
    predecessor: RouteBackend | None


def first_choices(tasks: Sequence[RouteBackend]) -> list[FirstChoice]:
    """Return the tasks that get a route's new requests once they have answered, or [] if all of them do."""
    relieved = _relieved_by(tasks)
    predecessors: dict[TaskId | None, RouteBackend] = {task.task: task for task in tasks if task.task in relieved}
    if not predecessors:
        return []
    chosen = (task for task in tasks if task.task not in predecessors)
    return [FirstChoice(task, predecessors.get(task.relieves) or predecessors.get(task.also_relieves)) for task in chosen]


def _relieved_by(tasks: Sequence[RouteBackend]) -> set[TaskId]:
    return {relieved for task in tasks for relieved in (task.relieves, task.also_relieves) if relieved}


def unproven_tasks(tasks: Sequence[RouteBackend]) -> list[RouteBackend]:
    """Return the tasks that may only listen, as far as managers know. The proxy relies on each once it has seen it answer.

    A task can outlast its predecessor without having answered, so this isn't limited to those that relieve another.
    """
    relieved = _relieved_by(tasks)
    return [task for task in tasks if not task.has_passed_check and task.task not in relieved]


def second_choices(tasks: Sequence[RouteBackend]) -> dict[RouteBackend, RouteBackend]:
    """Pair each task with a healthy one of the other version, which is asked for the assets that it lacks."""
    outdated = [task for task in tasks if task.is_outdated]
    newest = [task for task in tasks if not task.is_outdated]
    pairs: dict[RouteBackend, RouteBackend] = {}
    for own, others in ((outdated, newest), (newest, outdated)):
        healthy = [task for task in others if not task.is_failing]
        pairs.update(zip(own, cycle(healthy), strict=False))
    return pairs


def spare_choices(tasks: Sequence[RouteBackend]) -> dict[RouteBackend, RouteBackend]:
    """Pair each healthy task with another of its version, which is asked for an asset if the task can't be reached.

    The spare is on another node if possible, because the tasks of a dead node stay in a route until it counts as down.
    """
    spares: dict[RouteBackend, RouteBackend] = {}
    for is_outdated in (True, False):
        healthy = [task for task in tasks if task.is_outdated == is_outdated and not task.is_failing]
        if len(healthy) < 2:
            continue
        first, *others = healthy
        spares |= dict.fromkeys(others, first)
        spares[first] = others[0]
        if elsewhere := [task for task in others if task.node != first.node]:
            spares |= {task: elsewhere[0] for task in healthy if task.node == first.node}
    return spares
