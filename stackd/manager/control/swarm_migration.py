"""Migration from Docker Swarm: forwards a request about the nodes' local Docker Engines to all nodes concurrently, and collects
the results.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

import msgspec

from stackd.api.agent.messages import SWARM_STEP
from stackd.api.agent.swarm_migration import SwarmMigrationRequest
from stackd.api.control.swarm_migration import SWARM, SwarmRequest, SwarmView, SwarmViews
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.base.errors import StackdError
from stackd.base.ids import NodeId
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.manager.core.lookup import node_name
from stackd.manager.dispatcher.session import SessionLookup

SWARM_STEP_TIMEOUT_SECONDS = 30.0
"""Time that a node's Docker Engine may take for one request of a migration from Docker Swarm."""


class SwarmMigrationHandlers:
    """RPC handler that forwards the requests of a migration from Docker Swarm to the nodes' agents, which carry them out on
    their local Docker Engine.
    """

    def __init__(self, view: Callable[[], View], session_of: SessionLookup) -> None:
        self._get_view = view
        self._session_of = session_of

    @handles(SWARM)
    async def swarm(self, request: SwarmRequest, caller: Caller) -> SwarmViews:
        """Forward one request of a migration from Docker Swarm to each ready node that supports it, or only to the node that it
        names. Raises the first error after all nodes have responded.
        """
        nodes = [
            status.id
            for status in self._get_view().node_statuses.values()
            if status.state is NodeState.READY
            and SWARM_STEP.is_supported(status.description.features)
            and request.node_id in ("", status.id)
        ]
        found = await asyncio.gather(*(self._run_step(node, request) for node in nodes), return_exceptions=True)
        for one in found:
            if isinstance(one, BaseException):
                raise one
        return SwarmViews(items=tuple(one for one in found if isinstance(one, SwarmView)))

    async def _run_step(self, node: NodeId, request: SwarmRequest) -> SwarmView:
        seconds = SWARM_STEP_TIMEOUT_SECONDS + request.seconds
        response = await self._session_of(node).queries.ask(SWARM_STEP, SwarmMigrationRequest(asked=request), seconds)
        if response.error:
            raise StackdError(response.code, response.error)
        return msgspec.structs.replace(response.view, node=node_name(self._get_view(), node), node_id=node)
