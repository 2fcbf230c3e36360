"""Handlers for `stackd plan --source`, `stackd plan --without` and the plans of the dashboard's actions."""

from __future__ import annotations

import asyncio
import threading
from collections.abc import Callable
from functools import partial
from typing import TypeVar

from stackd.api.control.plans import (
    PLAN_AVAILABILITY,
    PLAN_NODE_LOSS,
    PLAN_SERVICE_COMMAND,
    PLAN_SOURCE,
    CommandPlan,
    NodeLossView,
    PlanAvailabilityRequest,
    PlanNodeLossRequest,
    PlanServiceCommandRequest,
    PlanSourceRequest,
    ServiceCommand,
)
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.rpc.scope import present
from stackd.api.views import PlanView
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import ForceUpdate, Input, PauseService, RollbackService, ScaleService, UpdateNode
from stackd.engine.admit.run_inputs import StartRun
from stackd.engine.admit.stop_inputs import SetStopped
from stackd.engine.state.store import Store
from stackd.engine.state.values import UserRole
from stackd.manager.core.interfaces import OffLoop
from stackd.manager.core.lookup import find_node, find_service
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.command_plans import plan_command
from stackd.manager.deploy.plan_failures import node_loss
from stackd.manager.sources.planner import SourcePlanner

T = TypeVar("T")


class PlanHandlers:
    """RPC handlers that predict the effect of a commit, a command or a lost node."""

    def __init__(self, writer: Writer, planner: SourcePlanner, off_loop: OffLoop) -> None:
        self._writer = writer
        self._planner = planner
        self._off_loop = off_loop
        self._lock = asyncio.Lock()

    @handles(PLAN_SOURCE)
    async def plan_source(self, request: PlanSourceRequest, caller: Caller) -> PlanView:
        if request.checkout is not None and request.checkout.cluster_files and caller.role is not UserRole.ADMIN:
            hint = f"push the branch, and run `stackd plan --source {request.source} --ref BRANCH`"
            raise Refused("api.access.denied", "only an admin may plan an uncommitted cluster file", hint=hint)
        return await self._planner.plan(request, values=caller.sees_values)

    @handles(PLAN_NODE_LOSS)
    async def plan_node_loss(self, request: PlanNodeLossRequest, caller: Caller) -> NodeLossView:
        node = find_node(self._writer.view, request.node)
        return await self._predict(lambda copy, abandoned: node_loss(copy, node.id, abandoned, drain=request.drain))

    @handles(PLAN_SERVICE_COMMAND)
    async def plan_service_command(self, request: PlanServiceCommandRequest, caller: Caller) -> CommandPlan:
        # With a stack, only that has been authorized, so the service's name is not used.
        name, principal = "" if request.stack else find_service(self._writer.view, request.name).name, caller.principal
        set_stopped = partial(SetStopped, stacks=present(request.stack), services=present(name), principal=principal)
        commands: dict[ServiceCommand, Input] = {
            ServiceCommand.SCALE: ScaleService(name=name, principal=principal, replicas=request.replicas, override=True),
            ServiceCommand.RESTART: ForceUpdate(name=name, principal=principal),
            ServiceCommand.ROLLBACK: RollbackService(name=name, principal=principal, override=True),
            ServiceCommand.PAUSE: PauseService(name=name, principal=principal),
            ServiceCommand.RESUME: PauseService(name=name, principal=principal, resume=True),
            ServiceCommand.STOP: set_stopped(stopped=True),
            ServiceCommand.START: set_stopped(stopped=False),
            ServiceCommand.RUN: StartRun(name=name, principal=principal),
        }
        return await self._predict(lambda copy, abandoned: plan_command(copy, commands[request.command], name, abandoned))

    @handles(PLAN_AVAILABILITY)
    async def plan_availability(self, request: PlanAvailabilityRequest, caller: Caller) -> CommandPlan:
        node = find_node(self._writer.view, request.node)
        command = UpdateNode(id=node.id, availability=request.availability, principal=caller.principal)
        return await self._predict(lambda copy, abandoned: plan_command(copy, command, "", abandoned))

    async def _predict(self, predict: Callable[[Store, Callable[[], bool]], T]) -> T:
        """Call `predict` in a thread, with a copy of the state and a function that says whether the caller has left."""
        async with self._lock:
            abandoned = threading.Event()
            try:
                found: T = await self._off_loop(predict, self._writer.store.fork(), abandoned.is_set)
            finally:
                abandoned.set()
        return found
