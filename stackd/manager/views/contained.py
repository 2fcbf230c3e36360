"""Building of API responses for the cluster status, the list commands and the dashboard, such that one broken object cannot
fail a whole response.

An object whose representation raises or cannot be encoded is shown as a placeholder with its name and the error, so that it can
still be found, changed and removed. The error is recorded, and the cluster status shows it as a problem.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import cached_property
from typing import get_origin

import msgspec

from stackd.api.control.revisions import RevisionView
from stackd.api.control.why import WhyView
from stackd.api.views import (
    ACT,
    KNOW,
    EventView,
    NodeView,
    ProblemView,
    ServiceView,
    SourceView,
    StackView,
    TaskView,
    VolumeView,
    rfc3339,
)
from stackd.base.ids import NodeId
from stackd.base.records import encode
from stackd.base.time import Instant
from stackd.engine.slots.health import DEGRADED, ConditionKind, ServiceCondition, service_condition
from stackd.engine.state.faults import FAULT
from stackd.engine.state.model import Config, Event, Network, Node, Revision, Row, Secret, Service, Source, Stack, Task
from stackd.engine.state.routes.lookups import label_fault
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View
from stackd.manager.core.faults import FaultLog, Work
from stackd.manager.core.ingress_activity import IngressActivity
from stackd.manager.core.lookup import node_name
from stackd.manager.core.writer import Writer
from stackd.manager.views.mirrors.listing import left_copy_views, mirror_view_of
from stackd.manager.views.nodes.listing import node_view
from stackd.manager.views.releases.revisions import history, revision_view
from stackd.manager.views.services.listing import service_view
from stackd.manager.views.services.problems import Troubles, service_problem
from stackd.manager.views.services.tasks import task_view
from stackd.manager.views.services.why import why_view
from stackd.manager.views.sources.sync_state import ERROR, stacks_behind
from stackd.manager.views.stacks.listing import shown_stacks, source_view, stack_view
from stackd.manager.volumes.views import volume_view

AREA = "view"


def placeholder[S: msgspec.Struct](kind: type[S], /, **known: object) -> S:
    """Build a stand-in API object of type `kind` for one that could not be computed. It has the `known` fields, and empty
    values in the other required fields.
    """
    types = {field.name: get_origin(field.type) or field.type for field in msgspec.structs.fields(kind) if field.required}
    empty = {name: one() if one in (str, int, float, bool, tuple, dict) else None for name, one in types.items()}
    return kind(**(empty | known))


class ContainedViews:
    """Builds the API representations of services, tasks, nodes and other objects in the cluster state `view`. If a bug makes
    one raise, it records the error and substitutes a placeholder.
    """

    def __init__(
        self, view: View, faults: FaultLog, now: Instant | None = None, activity: IngressActivity | None = None
    ) -> None:
        self.activity = activity or IngressActivity()
        self.view = view
        self.now = now or view.now
        self._faults = faults

    @classmethod
    def of(cls, writer: Writer) -> ContainedViews:
        """Return a builder of API responses for a manager's current cluster state and time."""
        return cls(writer.view, writer.faults, writer.now, writer.ingress_activity)

    def part[T](self, name: str, build: Callable[[], Iterable[T]]) -> tuple[T, ...]:
        """Return the items of one section of the cluster status, or none if building them raises."""
        return self.whole(name, lambda: tuple(build()), lambda _: ())

    def whole[T](self, name: str, build: Callable[[], T], instead: Callable[[str], T]) -> T:
        """Return the part of an API response that `build` computes. If that raises, record an internal error under `name`, and
        return the fallback that `instead` builds from its description.
        """
        return self._faults.attempt(Work(AREA, f"show {name}", "cluster"), lambda: _encodable(build()), instead)

    def _of[T](self, row: Row, noun: str, name: str, build: Callable[[], T], instead: Callable[[str], T]) -> T:
        work = Work(AREA, f"show {noun} {name}", name, (type(row), row.key))
        return self._faults.attempt(work, lambda: _encodable(build()), lambda error: instead(f"internal error: {error}"))

    def condition(self, service: Service) -> ServiceCondition | None:
        return self._of(
            service,
            "the health of service",
            service.name,
            lambda: service_condition(self.view, service),
            lambda error: ServiceCondition(DEGRADED, ConditionKind.FROZEN, "its health is unknown", error),
        )

    def conditions(self) -> Troubles:
        return {service.id: self.condition(service) for service in self.view.services.values()}

    def problem(self, service: Service, trouble: ServiceCondition | None) -> ProblemView | None:
        return self._of(
            service,
            "the problem of service",
            service.name,
            lambda: service_problem(self.view, service, trouble, self.now),
            lambda _: None,
        )

    def service(self, service: Service, troubles: Troubles | None = None) -> ServiceView:
        def instead(error: str) -> ServiceView:
            return placeholder(
                ServiceView,
                id=service.id,
                name=service.name,
                stack=service.stack,
                mode=service.settings.mode.value,
                health=DEGRADED,
                message=error,
                version=service.version,
                spec_digest=service.spec,
            )

        return self._of(
            service,
            "service",
            service.name,
            lambda: service_view(self.view, service, troubles, self.now, self.activity.canaries),
            instead,
        )

    def why(self, service: Service, task: Task | None) -> WhyView:
        return self._of(
            service,
            "the explanation of service",
            service.name,
            lambda: why_view(self.view, service, task, self.now, self.activity.canaries),
            lambda error: WhyView(name=service.name, service=service.name, health=DEGRADED, sentence=error),
        )

    def task(self, task: Task) -> TaskView:
        def instead(error: str) -> TaskView:
            service = self.view.services.get(task.service_id)
            return placeholder(
                TaskView,
                id=task.id,
                name=task.id,
                service=service.name if service is not None else task.service_id,
                slot=task.slot,
                desired_state=task.desired.word,
                state=self.view.status_of(task.id).state.word,
                error=error,
            )

        return self._of(task, "task", task.id, lambda: task_view(self.view, task), instead)

    def stacks(self, troubles: Troubles | None = None) -> tuple[StackView, ...]:
        """Return the API representations of the stacks to list. `troubles` has each service's health diagnosis, if the caller
        has already computed them.
        """
        return tuple(self.stack(stack, troubles) for stack in self.shown_stacks())

    def shown_stacks(self) -> list[Stack]:
        work = Work(AREA, "select the stacks to show", "cluster")
        return self._faults.attempt(work, lambda: shown_stacks(self.view), lambda _: list(self.view.stacks.values()))

    def has_faults(self) -> bool:
        """Return True if this manager has an active internal error."""
        return bool(self._faults.current(self.view))

    @cached_property
    def behind(self) -> dict[str, str]:
        """Return the sync states of the stacks that are behind their sources."""
        return self.whole(
            "the sync states",
            lambda: stacks_behind(self.view, self.now),
            lambda _: {stack.name: ERROR for stack in self.view.stacks.values()},
        )

    def stack(self, stack: Stack, troubles: Troubles | None) -> StackView:
        services = self.view.services_of_stack(stack.name)
        found = [self.condition(service) if troubles is None else troubles[service.id] for service in services]
        return self._of(
            stack,
            "stack",
            stack.name,
            lambda: stack_view(self.view, stack, found, behind=self.behind),
            lambda error: placeholder(
                StackView,
                name=stack.name,
                source=stack.owner.source,
                services=len(found),
                health=DEGRADED,
                sync=ERROR,
                message=error,
            ),
        )

    def source(self, source: Source, stacks: Sequence[StackView], looked_at: Instant | None) -> SourceView:
        return self._of(
            source,
            "source",
            source.name,
            lambda: source_view(self.view, source, stacks, looked_at, self.now),
            lambda error: placeholder(
                SourceView, name=source.name, kind=source.kind.value, standing="error", error=error, error_code=FAULT
            ),
        )

    def node(self, node: Node, leader: NodeId) -> NodeView:
        name = node_name(self.view, node.id)
        return self._of(
            node,
            "node",
            name,
            lambda: node_view(self.view, node, leader=leader, now=self.now),
            lambda error: placeholder(
                NodeView,
                id=node.id,
                hostname=name,
                state="unknown",
                availability=node.availability.value,
                role=node.role.value,
                message=error,
            ),
        )

    def named[S: msgspec.Struct](self, row: Network | Config | Secret, kind: type[S], build: Callable[[], S]) -> S:
        """Return the API representation of a network, config or secret from `build`, or a placeholder in the state "error"."""
        known = {"id": row.id, "name": row.name, "stack": row.stack, "state": "error"}
        return self._of(row, type(row).__name__.lower(), row.name, build, lambda _: placeholder(kind, **known))

    def volume(self, copy: Volume) -> VolumeView:
        known = {"name": copy.name, "node": copy.hostname or copy.node_id, "node_id": copy.node_id, "state": "error"}

        def build() -> VolumeView:
            return msgspec.structs.replace(volume_view(self.view, copy), mirror=mirror_view_of(self.view, copy))

        return self._of(copy, "volume", copy.name, build, lambda _: placeholder(VolumeView, **known))

    def volumes(self) -> list[VolumeView]:
        """Return all copies of volumes, including those that a mirror has left on a node."""
        left = self.part("the old copies of mirrors", lambda: left_copy_views(self.view))
        return [*map(self.volume, self.view.volumes.values()), *left]

    def event(self, event: Event, build: Callable[[View, Event], EventView]) -> EventView:
        """Convert a stored event to its API form with `build`, or return a placeholder with its basic fields if that raises."""
        return self.whole(
            f"event {event.seq}",
            lambda: build(self.view, event),
            lambda _: placeholder(
                EventView,
                seq=event.seq,
                at=rfc3339(event.at),
                kind=event.kind,
                subject=event.subject,
                stack=event.stack,
                message=event.message,
                principal=str(event.principal),
            ),
        )

    def history(self, source: str = "", limit: int = 0, *, passed: bool = False) -> tuple[RevisionView, ...]:
        return self.part("the history", lambda: history(self.view, source, limit, passed=passed, show=self._revision))

    def _revision(self, view: View, row: Revision) -> RevisionView:
        return self._of(
            row,
            "revision",
            row.label,
            lambda: revision_view(view, row),
            lambda error: placeholder(
                RevisionView, id=row.id, commit=row.label, source=row.source, result=row.state.value, message=error
            ),
        )

    def fault_problems(self, services: Iterable[Service] | None = None) -> list[ProblemView]:
        """Return a problem for `stackd status` for each active internal error of this manager. Call this after building the
        rest of the status, which may add or clear errors. `services` are those whose labels are checked, by default all.
        """
        for service in self.view.services.values() if services is None else services:
            work = Work("labels", f"read the routing labels of service {service.name}", service.name, (Service, service.id))
            if error := label_fault(self.view, service):
                self._faults.record(work, error)
            else:
                self._faults.clear(work)
        return [
            ProblemView(
                level=KNOW if fault.work.area == "request" else ACT,
                kind="fault",
                code=FAULT,
                subject=fault.work.subject,
                since=rfc3339(fault.since),
                what=f"stackd failed to {fault.work.action}",
                why=f"internal error: {fault.error}",
                next=("change or remove it, and " if fault.work.row else "") + "report a bug with the leader's log",
            )
            for fault in self._faults.current(self.view)
        ]


def _encodable[T](value: T) -> T:
    """Return `value` if it can be serialized. Otherwise raise now, so that it is replaced by a placeholder instead of failing
    the whole API response later.
    """
    encode(value)
    return value
