"""Cluster events in the format of `docker events`. Unlike Swarm, stackd also emits task events.

Events are derived from applied Raft entries, so each one has its object's ID, every manager has them, and none is missed.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Iterable
from dataclasses import dataclass

from stackd.base.ids import ServiceId
from stackd.base.time import SECOND, Instant
from stackd.docker_api.filters import Filters, decode_filters
from stackd.docker_api.request import DockerApiRequest
from stackd.engine.state.model import Config, Network, Node, Secret, Service
from stackd.engine.state.status import NodeStatus, Rollout, TaskStatus
from stackd.engine.state.store import Changes
from stackd.engine.state.values import RolloutState
from stackd.engine.state.view import TABLE_OF, View
from stackd.http.messages import HttpError
from stackd.spec.docker.body import Body

EVENT_HISTORY_LIMIT = 256
"""Number of past events kept for replay, the same as in Swarm. As many task events are kept in addition."""

_NAMED = ("service", "node", "network", "config", "secret", "task", "container", "volume", "plugin", "daemon")

EventObject = Service | Node | Network | Config | Secret


@dataclass(frozen=True, slots=True)
class ObjectState:
    """A service, node, network, config or secret as it was at its last `docker events` event. `facts` are the attributes, such
    as the replica count, whose old and new values an update event reports.
    """

    kind: str
    id: str
    name: str
    facts: dict[str, str]


class DockerEventLog:
    """A buffer of the cluster's recent events in the format of `docker events`. `present` returns the current cluster state.
    Call `notice` with the changes of each applied Raft entry.
    """

    def __init__(self, present: Callable[[], View]) -> None:
        self._present = present
        view = present()
        self._known = {_key(row): object_state(view, row) for row in _objects(view)}
        self._states: dict[str, str] = {status.id: status.state.word for status in view.statuses.values()}
        self._events: deque[tuple[int, Body]] = deque(maxlen=EVENT_HISTORY_LIMIT)
        self._task_events: deque[tuple[int, Body]] = deque(maxlen=EVENT_HISTORY_LIMIT)
        self._updates = {rollout.service_id: (rollout.generation, rollout.state) for rollout in view.rollouts.values()}
        self.number = 0
        """Sequence number of the last event."""

    @property
    def _view(self) -> View:
        return self._present()

    def after(self, number: int) -> list[Body]:
        """Return the buffered events after sequence number `number`."""
        return [event for at, event in heapq.merge(self._events, self._task_events) if at > number]

    def notice(self, changes: Changes) -> None:
        for row in changes.puts:
            match row:
                case Service() | Node() | Network() | Config() | Secret():
                    self._on_write(row, changes.now)
                case NodeStatus() if (node := self._view.nodes.get(row.id)) is not None:
                    self._on_write(node, changes.now, only_facts=True)
                case TaskStatus() if self._states.get(row.id) != row.state.word:
                    self._states[row.id] = row.state.word
                    self._on_task_state(row, changes.now)
        for rollout in (row for row in changes.puts if isinstance(row, Rollout)):  # after the change that has started it
            self._on_rollout(rollout, changes.now)
        for table, key in changes.deletes:
            if table == "statuses":
                self._states.pop(key, None)
            elif table == "rollouts":
                self._updates.pop(ServiceId(key), None)
            elif (gone := self._known.pop((table, key), None)) is not None:
                self._emit(gone.kind, "remove", gone.id, {"name": gone.name}, changes.now)

    def _on_write(self, row: EventObject, now: Instant, *, only_facts: bool = False) -> None:
        before, after = self._known.get(_key(row)), object_state(self._view, row)
        if not isinstance(row, Node) and row.removing:  # its name is already released, so clients see it as removed
            if self._known.pop(_key(row), None) is not None:
                self._emit(after.kind, "remove", after.id, {"name": after.name}, now)
            return
        self._known[_key(row)] = after
        changed: dict[str, str] = {}
        for fact, value in after.facts.items() if before is not None else ():
            if before is not None and (old := before.facts.get(fact, "")) != value:
                changed |= {f"{fact}.old": old, f"{fact}.new": value}
        if changed or not only_facts:
            self._emit(after.kind, "update" if before else "create", after.id, {"name": after.name, **changed}, now)

    def _on_rollout(self, rollout: Rollout, now: Instant) -> None:
        before, service = self._updates.get(rollout.service_id), self._view.services.get(rollout.service_id)
        self._updates[rollout.service_id] = rollout.generation, rollout.state
        if service is None or service.removing or before == (rollout.generation, rollout.state):
            return
        continues = before is not None and (before[0] == rollout.generation or before[1] is RolloutState.UPDATING)
        old = {"updatestate.old": str(before[1])} if before and continues and before[1] is not rollout.state else {}
        self._emit("service", "update", service.id, {"name": service.name, **old, "updatestate.new": str(rollout.state)}, now)

    def _on_task_state(self, status: TaskStatus, now: Instant) -> None:
        task = self._view.tasks.get(status.id)
        service = self._view.services.get(task.service_id) if task is not None else None
        if task is None or service is None:
            return
        attributes = {"name": f"{service.name}.{task.slot or task.node_id}", "service": service.name, "service.id": service.id}
        attributes |= {"node.id": task.node_id} if task.node_id else {}
        attributes |= {"exitCode": str(status.exit_code)} if status.exit_code is not None else {}
        self._emit("task", status.state.word, task.id, attributes, now)

    def _emit(self, kind: str, action: str, item: str, attributes: dict[str, str], now: Instant) -> None:
        self.number += 1
        actor = {"ID": item, "Attributes": attributes}
        event = {"Type": kind, "Action": action, "Actor": actor, "scope": "swarm", "time": now // SECOND, "timeNano": now}
        (self._task_events if kind == "task" else self._events).append((self.number, event))


def _objects(view: View) -> Iterable[EventObject]:
    present: tuple[Service | Network | Config | Secret, ...]
    present = (*view.services.values(), *view.networks.values(), *view.configs.values(), *view.secrets.values())
    return (*view.nodes.values(), *(row for row in present if not row.removing))


def _key(row: EventObject) -> tuple[str, str]:
    return TABLE_OF[type(row)], row.key


def object_state(view: View, row: EventObject) -> ObjectState:
    match row:
        case Service():
            spec = view.specs.get(row.submitted.spec)
            facts = {"replicas": str(row.submitted.settings.replicas), "image": spec.spec.container.image if spec else ""}
            return ObjectState("service", row.id, row.name, facts)
        case Node():
            status = view.node_statuses.get(row.id)
            facts = {"availability": str(row.availability), "role": str(row.role), "state": str(status.state) if status else ""}
            if status is not None and status.manager is not None:
                facts["reachability"] = "reachable" if status.manager.reachable else "unreachable"
            return ObjectState("node", row.id, status.description.hostname if status else row.id, facts)
        case _:
            return ObjectState(type(row).__name__.lower(), row.id, row.name, {})


class EventQuery:
    """The parameters of `GET /events`. `since` and `until` are None if absent. Raises HttpError(400)."""

    def __init__(self, request: DockerApiRequest) -> None:
        self._filters = Filters(request, *decode_filters(request.query.get("filters") or "{}"))  # Docker ignores unknown ones
        self.since, self.until = (request.timestamp(name) if request.query.get(name) else None for name in ("since", "until"))
        if self.since is not None and self.until is not None and self.since > self.until:
            raise HttpError(
                400, f"`since` time ({request.query['since']}) cannot be after `until` time ({request.query['until']})"
            )

    @property
    def replays(self) -> bool:
        """Return True if the client wants past events too. As in Docker, it does if it sets `since` or `until`."""
        return self.since is not None or self.until is not None

    def selects(self, event: Body) -> bool:
        at = event["timeNano"]
        return (self.since or 0) <= at <= (at if self.until is None else self.until) and _matches_filters(event, self._filters)


def _matches_filters(event: Body, filters: Filters) -> bool:
    """Return True if the event matches the filters. As in Docker, an object filter matches by ID or name, regardless of the
    object's type.
    """
    attributes = event["Actor"]["Attributes"]
    names = (event["Actor"]["ID"], attributes["name"], attributes.get("service", ""), attributes.get("service.id", ""))
    return (
        filters.matches("type", str(event["Type"]).__eq__)
        and filters.matches("event", str(event["Action"]).__eq__)
        and filters.matches("scope", str(event["scope"]).__eq__)
        and filters.matches("image", str(event["Actor"]["ID"]).__eq__)
        and filters.matches_labels(attributes)
        and all(filters.matches(kind, lambda wanted: any(name.startswith(wanted) for name in names if name)) for kind in _NAMED)
    )
