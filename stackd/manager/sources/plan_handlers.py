"""Handlers for `stackd plan --source` and `stackd plan --without`."""

from __future__ import annotations

import asyncio
import threading
from functools import partial

from stackd.api.control.plans import PLAN_NODE_LOSS, PLAN_SOURCE, NodeLossView, PlanNodeLossRequest, PlanSourceRequest
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.views import PlanView
from stackd.manager.core.interfaces import OffLoop
from stackd.manager.core.lookup import find_node
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.plan_failures import node_loss
from stackd.manager.sources.planner import SourcePlanner


class PlanHandlers:
    """RPC handlers that predict the effect of a commit or of a lost node."""

    def __init__(self, writer: Writer, planner: SourcePlanner, off_loop: OffLoop) -> None:
        self._writer = writer
        self._planner = planner
        self._off_loop = off_loop
        self._lock = asyncio.Lock()

    @handles(PLAN_SOURCE)
    async def plan_source(self, request: PlanSourceRequest, caller: Caller) -> PlanView:
        return await self._planner.plan(request, values=caller.sees_values)

    @handles(PLAN_NODE_LOSS)
    async def plan_node_loss(self, request: PlanNodeLossRequest, caller: Caller) -> NodeLossView:
        async with self._lock:
            node, abandoned = find_node(self._writer.view, request.node), threading.Event()
            predict = partial(node_loss, self._writer.store.fork(), node.id, abandoned.is_set, drain=request.drain)
            try:
                found: NodeLossView = await self._off_loop(predict)
            finally:
                abandoned.set()
        return found
