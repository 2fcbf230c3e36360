"""Taking over, and giving back, what runs on this node's Docker engine without stackd."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING

from stackd.agent.executor.base import Executor, TaskContext
from stackd.api.agent.messages import Assignment
from stackd.api.node import ContainerView, InPlaceRequest, InPlaceView, ReleaseRequest, ReleaseView
from stackd.base.errors import Refused, TaskFault, Unavailable
from stackd.base.ids import NodeId, ServiceId, SpecDigest, TaskId
from stackd.base.time import Instant
from stackd.engine.state.status import TaskStatus
from stackd.engine.state.taskstate import TaskState
from stackd.spec.stack import ServiceMode, StackSpec

if TYPE_CHECKING:
    from stackd.agent.executor.docker.adoption.adoption import Adoption, Match
    from stackd.agent.executor.docker.executor import DockerExecutor


_ONE_A_NODE = range(1)
"""The slot of a global service's tasks."""


async def take_in_place(executor: Executor | None, request: InPlaceRequest) -> InPlaceView:
    """What becomes of the containers that run for the stacks. Raises Refused("daemon.in_place") without Docker, Unavailable
    while the engine is away."""
    docker = _docker(executor)
    node = await docker.describe()
    found: list[Match] = []
    try:
        for stack in request.stacks:
            found += await docker.adoption.compare(tuple(_tasks(stack)), node)
    except TaskFault as fault:
        raise Unavailable(fault.code, fault.message) from fault
    if request.offer:
        docker.adoption.offer(found)
    return InPlaceView(items=tuple(map(_view, found)))


async def release(executor: Executor | None, request: ReleaseRequest) -> ReleaseView:
    """One of the steps around the removal of the stack."""
    adoption: Adoption = _docker(executor).adoption
    kept = tuple(one.name for one in adoption.ledger.taken if one.stack == request.stack)
    if request.step == "finish":
        try:
            if waiting := await adoption.waiting(request.stack):
                return ReleaseView(waiting=waiting)
            return ReleaseView(restored=await adoption.restore(request.stack))
        except TaskFault as fault:
            raise Unavailable(fault.code, fault.message) from fault
    adoption.ledger.release(request.stack, request.step == "begin")
    return ReleaseView(kept=kept, restored=tuple(one.name for one in adoption.ledger.replaced(request.stack)))


def _docker(executor: Executor | None) -> DockerExecutor:
    if executor is None or executor.name != "docker":
        hint = "`stackd status` shows what runs its tasks"
        raise Refused(
            "daemon.in_place", "this node doesn't run its tasks on Docker, so it can take over no container", hint=hint
        )
    from stackd.agent.executor.docker.executor import DockerExecutor

    assert isinstance(executor, DockerExecutor)
    return executor


def _tasks(stack: StackSpec) -> Iterator[TaskContext]:
    """The tasks that the stack's services would have on a node of their own; they never run. Jobs begin anew in any case."""
    for service in stack.services:
        slots = {
            ServiceMode.REPLICATED: range(1, service.settings.replicas + 1),
            ServiceMode.GLOBAL: _ONE_A_NODE,
        }
        for slot in slots.get(service.settings.mode, ()):
            task = TaskId(f"{service.name}.{slot}")
            assignment = Assignment(
                id=task,
                service_id=ServiceId(""),
                stack=stack.name,
                service=f"{stack.name}_{service.name}",
                slot=slot,
                node_id=NodeId(""),
                spec_digest=SpecDigest(""),
                desired=TaskState.RUNNING,
                status=TaskStatus(id=task, state=TaskState.ASSIGNED, at=Instant(0)),
            )
            yield TaskContext(assignment, service.task, {})


def _view(match: Match) -> ContainerView:
    fate = "left" if match.slot is None else "adopted" if match.is_equal else "replaced"
    return ContainerView(
        service=match.service,
        slot=match.slot or 0,
        container_id=match.container,
        name=match.name,
        started_at=match.started_at,
        fate=fate,
        differences=match.differences,
    )
