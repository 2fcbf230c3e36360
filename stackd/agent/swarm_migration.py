"""Moving stacks from a swarm: this node's answer to a step (`api.control.swarm_migration`)."""

from __future__ import annotations

from stackd.agent.executor.base import Executor
from stackd.agent.routing_mesh import PortMesh
from stackd.api.agent.messages import FromAgent, FromManager, SwarmAnswer, SwarmQuestion
from stackd.api.rpc.stream import Stream
from stackd.base.errors import StackdError


async def take_step(
    executor: Executor, mesh: PortMesh, question: SwarmQuestion, stream: Stream[FromManager, FromAgent]
) -> None:
    """Take it, and tell managers how things are then."""
    if question.asked.step == "take":
        await mesh.expect()
    try:
        answer = SwarmAnswer(request=question.request, view=await executor.take_step(question.asked))
    except StackdError as error:
        answer = SwarmAnswer(request=question.request, code=error.code, error=error.message)
    await stream.send(answer)
