"""The state on which a plan rests. The writer compares it as it decides on the planned commands, so nothing comes between.

It leaves out the statuses of tasks and the services of other stacks, which never stand still in a large cluster.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import DeployCommit, Input
from stackd.engine.state.model import Service
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode

_ON_EVERY_NODE = (ServiceMode.GLOBAL, ServiceMode.GLOBAL_JOB)


class StalePlan(Refused):
    """A command was not run, because its plan no longer describes it."""

    def __init__(self) -> None:
        super().__init__("plan.stale", "nothing was done, because the plan has changed", hint="review the new plan")


@dataclass(frozen=True, slots=True, kw_only=True)
class Subject:
    """The stacks that a plan is about: the named ones, those of `source`, and those that have or may get a task on `node`."""

    stacks: tuple[str, ...] = ()
    source: str = ""
    node: str = ""


@dataclass(frozen=True, slots=True, kw_only=True)
class Precondition:
    """The `basis` of a subject when planning began. The plan of a sync also fixes what comes from outside the cluster: the
    `commit`, and the images in its `deployment`. Without a subject, only those are compared.
    """

    subject: Subject | None = None
    basis: object = None
    commit: str = ""
    deployment: DeployCommit | None = None

    @classmethod
    def of(cls, view: View, subject: Subject) -> Precondition:
        return cls(subject=subject, basis=_basis(view, subject))

    def holds(self, view: View, inputs: Sequence[Input]) -> bool:
        """Return True if the plan still describes what `inputs` would do."""
        if self.subject is not None and _basis(view, self.subject) != self.basis:
            return False
        return not self.commit or all(self._covers(one) for one in inputs if isinstance(one, DeployCommit))

    def _covers(self, given: DeployCommit) -> bool:
        """Return True if a deployment is the planned one, apart from the stacks that it leaves for later."""
        if (planned := self.deployment) is None or given.label != planned.label or not set(given.prune) <= set(planned.prune):
            return False
        stacks, left = {one.name: one for one in planned.stacks}, set(given.left)
        return all(one.name in left or stacks.get(one.name) == one for one in given.stacks)


def _basis(view: View, subject: Subject) -> object:
    tasks = (*view.tasks_of_node(NodeId(subject.node)), *view.waiting_tasks()) if subject.node else ()
    placed = {task.id: task.service_id for task in tasks}
    names = {*subject.stacks, *(row.stack for row in map(view.services.get, placed.values()) if row is not None)}
    names.update(row.stack for row in view.services.values() if subject.node and row.settings.mode in _ON_EVERY_NODE)
    names.update(row.name for row in view.stacks.values() if subject.source and row.owner.source == subject.source)
    return (
        placed,
        {name: view.stacks.get(name) for name in names},
        {row.id: _service_basis(view, row) for name in names for row in view.services_of_stack(name)},
        {row.id: (row.availability, row.labels) for row in view.nodes.values()},
        {row.key: row.state for row in view.node_statuses.values()},
        view.sources.get(subject.source),
        {row.id for row in view.revisions.values() if subject.source and row.source == subject.source},
    )


def _service_basis(view: View, service: Service) -> object:
    rollout = view.rollouts.get(service.id)
    return service, rollout and (rollout.generation, rollout.state)
