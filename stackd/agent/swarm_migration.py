"""Handles the manager's requests for Swarm migration steps (see `api.control.swarm_migration`)."""

from __future__ import annotations

from stackd.agent.executor.base import MigrationBackend
from stackd.agent.routing_mesh import RoutingMeshNode
from stackd.api.agent.messages import FromAgent, FromManager, SwarmMigrationRequest, SwarmMigrationResponse
from stackd.api.rpc.stream import Stream
from stackd.base.errors import StackdError


async def handle_migration_request(
    migration: MigrationBackend | None,
    mesh: RoutingMeshNode,
    request: SwarmMigrationRequest,
    stream: Stream[FromManager, FromAgent],
) -> None:
    """Perform the action of a migration from Docker Swarm that the manager requested, and send the resulting state or error
    back.
    """
    if request.asked.step == "take":
        await mesh.prepare_for_traffic()
    try:
        if migration is None:
            raise StackdError("agent.executor.other", "cannot migrate from Swarm: this node does not use the docker executor")
        response = SwarmMigrationResponse(request=request.request, view=await migration.run_step(request.asked))
    except StackdError as error:
        response = SwarmMigrationResponse(request=request.request, code=error.code, error=error.message)
    await stream.send(response)
