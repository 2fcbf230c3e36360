"""Handlers for `stackd plan --source` and `stackd plan --without`."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable

from msgspec.structs import replace

from stackd.api.control.plans import (
    PLAN_ANY_LOSS,
    PLAN_NODE_LOSS,
    PLAN_SOURCE,
    LossReportView,
    NodeLossView,
    PlanNodeLossRequest,
    PlanSourceRequest,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import PlanView
from stackd.base.errors import Refused, StackdError
from stackd.engine.state.store import Store
from stackd.engine.state.values import UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.manager.core.interfaces import OffLoop
from stackd.manager.core.lookup import find_node
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.plan_failures import loss_report, node_loss
from stackd.manager.dispatcher.fresh_look import FreshLook
from stackd.manager.sources.plans.planner import SourcePlanner
from stackd.manager.sources.plans.text import outline


class PlanHandlers:
    """RPC handlers that predict the effect of a commit or a lost node."""

    def __init__(self, writer: Writer, planner: SourcePlanner, off_loop: OffLoop, look: FreshLook) -> None:
        self._look = look
        self._writer = writer
        self._planner = planner
        self._off_loop = off_loop
        self._lock = asyncio.Lock()

    @handles(PLAN_SOURCE)
    async def plan_source(self, request: PlanSourceRequest, caller: Caller) -> PlanView:
        if request.checkout is not None and request.checkout.cluster_files and caller.role is not UserRole.ADMIN:
            hint = f"push the branch, and run `stackd plan --source {request.source} --ref BRANCH`"
            raise Refused("api.access.denied", "only an admin may plan an uncommitted cluster file", hint=hint)
        if caller.limit is not None:
            return await self._plan_within(caller.limit, request, for_viewer=not caller.sees_values)
        return await self._planner.plan(request, values=caller.sees_values, for_viewer=not caller.sees_values)

    async def _plan_within(self, limit: StackLimit, request: PlanSourceRequest, *, for_viewer: bool) -> PlanView:
        """Return the changes of a limited user's stacks. Errors, warnings and waits may quote others, and are left out."""
        unknown = Refused("plan.refused", "cannot plan the commit", hint="ask an admin, who can see the reason")
        try:
            plan = await self._planner.plan(replace(request, hide_passwords=True), values=False, for_viewer=for_viewer)
        except StackdError:
            raise unknown from None
        if plan.refused:
            raise unknown
        services = tuple(service for service in plan.services if limit.covers(service.stack))
        objects = tuple(change for change in plan.objects if limit.covers(change.stack))
        prune = tuple(filter(limit.covers, plan.prune))
        own = PlanView(
            base_version=plan.base_version, changes=False, services=services, objects=objects, prune=prune, values_hidden=True
        )
        lines = tuple(outline(own))
        return replace(own, changes=bool(lines), outline=lines)

    @handles(PLAN_NODE_LOSS)
    async def plan_node_loss(self, request: PlanNodeLossRequest, caller: Caller) -> NodeLossView:
        node = find_node(self._writer.view, request.node)
        if request.drain:
            await self._look.at(self._writer.view.tasks_of_node(node.id))
        return await self.predict(lambda copy, abandoned: node_loss(copy, node.id, abandoned, drain=request.drain))

    @handles(PLAN_ANY_LOSS)
    async def plan_any_loss(self, request: Empty, caller: Caller) -> LossReportView:
        return await self.predict(loss_report)

    async def predict[T](self, predict: Callable[[Store, Callable[[], bool]], T]) -> T:
        """Call `predict` in a thread, with a copy of the state and a function that says whether the caller has left."""
        async with self._lock:
            abandoned = threading.Event()
            try:
                found: T = await self._off_loop(predict, self._writer.store.fork(), abandoned.is_set)
            finally:
                abandoned.set()
        return found
