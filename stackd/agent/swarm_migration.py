"""Handles the manager's requests for Swarm migration steps (see `api.control.swarm_migration`)."""

from __future__ import annotations

from stackd.agent.executor.base import MigrationBackend
from stackd.agent.routing_mesh import PortMesh
from stackd.api.agent.messages import FromAgent, FromManager, SwarmMigrationRequest, SwarmMigrationResponse
from stackd.api.rpc.stream import Stream
from stackd.base.errors import StackdError


async def take_step(
    migration: MigrationBackend | None, mesh: PortMesh, question: SwarmMigrationRequest, stream: Stream[FromManager, FromAgent]
) -> None:
    """Run a migration step, and send the resulting state or error to the manager."""
    if question.asked.step == "take":
        await mesh.expect()
    try:
        if migration is None:
            raise StackdError("agent.executor.other", "cannot migrate from Swarm: this node does not use the docker executor")
        answer = SwarmMigrationResponse(request=question.request, view=await migration.take_step(question.asked))
    except StackdError as error:
        answer = SwarmMigrationResponse(request=question.request, code=error.code, error=error.message)
    await stream.send(answer)
