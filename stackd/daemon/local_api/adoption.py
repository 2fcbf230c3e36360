"""Taking over containers that were started on the local Docker Engine without stackd, such as by Compose, and handing them
back.
"""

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
from stackd.engine.state.task_state import TaskState
from stackd.spec.compose.keys import effective_task
from stackd.spec.stack import ServiceMode, StackSpec

if TYPE_CHECKING:
    from stackd.agent.executor.docker.adoption.adoption import Adoption, ContainerMatch
    from stackd.agent.executor.docker.executor import DockerExecutor


_GLOBAL_SLOTS = range(1)
"""The slot numbers to generate for a global service. Its tasks have no replica number, so they all use slot 0."""


async def plan_adoption(executor: Executor | None, request: InPlaceRequest) -> InPlaceView:
    """Compare stack definitions with the containers that already run for them outside stackd, and return whether a takeover
    would keep, replace or ignore each container. Raises Refused("daemon.in_place") if the node doesn't use Docker, and
    Unavailable while Docker is unreachable.
    """
    docker = _docker(executor)
    node = await docker.describe()
    found: list[ContainerMatch] = []
    try:
        for stack in request.stacks:
            found += await docker.adoption.compare(tuple(_tasks(stack)), node)
    except TaskFault as fault:
        raise Unavailable(fault.code, fault.message) from fault
    if request.offer:
        docker.adoption.offer(found)
    return InPlaceView(items=tuple(map(_view, found)))


async def release(executor: Executor | None, request: ReleaseRequest) -> ReleaseView:
    """Hand the containers that stackd took over for a stack back to Docker Compose. This is called before the stack is removed
    from stackd, to keep them running, and afterwards, to restart the original containers that stackd had stopped.
    """
    adoption: Adoption = _docker(executor).adoption
    kept = tuple(one.name for one in adoption.store.adopted if one.stack == request.stack)
    if request.step == "finish":
        try:
            if waiting := await adoption.remaining_containers(request.stack):
                return ReleaseView(waiting=waiting)
            return ReleaseView(restored=await adoption.restart_replaced(request.stack))
        except TaskFault as fault:
            raise Unavailable(fault.code, fault.message) from fault
    adoption.store.release(request.stack, request.step == "begin")
    return ReleaseView(kept=kept, restored=tuple(one.name for one in adoption.store.replaced(request.stack)))


def _docker(executor: Executor | None) -> DockerExecutor:
    if executor is None or executor.name != "docker":
        hint = "run `stackd status` to see the node's executor"
        raise Refused("daemon.in_place", "cannot adopt containers: this node does not use the Docker executor", hint=hint)
    from stackd.agent.executor.docker.executor import DockerExecutor

    assert isinstance(executor, DockerExecutor)
    return executor


def _tasks(stack: StackSpec) -> Iterator[TaskContext]:
    """Yield placeholders for the tasks that the stack would have on a single node, to compare with existing Compose containers.
    Jobs are skipped because they always start afresh.
    """
    for service in stack.services:
        slots = {
            ServiceMode.REPLICATED: range(1, service.settings.replicas + 1),
            ServiceMode.GLOBAL: _GLOBAL_SLOTS,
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
            yield TaskContext(assignment, effective_task(service), {})


def _view(match: ContainerMatch) -> ContainerView:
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
