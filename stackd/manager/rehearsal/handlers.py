"""RPC handlers that start, follow and stop rehearsals."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.api.control import restores
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.views import RehearsalView
from stackd.base.errors import NotFound, Refused
from stackd.engine.admit.inputs import StartRehearsal, StopRehearsal
from stackd.engine.state.values import UserRole
from stackd.engine.state.volumes.stack_data import latest_rehearsal, stack_data
from stackd.manager.core.writer import Writer
from stackd.manager.views.releases.restores import rehearsal_view
from stackd.spec.stack.rehearsal import RehearsalSettings


class RehearsalHandlers:
    def __init__(self, writer: Writer) -> None:
        self._writer = writer

    @handles(restores.REHEARSE)
    async def start(self, request: restores.RehearseRequest, caller: Caller) -> RehearsalView:
        if request.ref and caller.role is not UserRole.ADMIN:
            raise Refused("api.access.denied", "only admins may run a branch on production data", hint="omit --ref")
        settings = RehearsalSettings(services=request.services, check=request.check, timeout_ns=request.timeout_ns)
        await self._writer.execute(
            StartRehearsal(stack=request.name, principal=caller.principal, ref=request.ref, settings=settings)
        )
        return await self.find(restores.RehearsalRequest(name=request.name), caller)

    @handles(restores.REHEARSAL)
    async def find(self, request: restores.RehearsalRequest, caller: Caller) -> RehearsalView:
        view = self._writer.view
        data = stack_data(view, request.name)
        known = filter(None, (latest_rehearsal(view), data.drill, data.trial))
        found = [one for one in known if one.stack == request.name and request.id in ("", one.id)]
        if not found:
            raise NotFound(
                "rehearsal.unknown", f"no rehearsal of {request.name} is recorded", hint=f"run `stackd rehearse {request.name}`"
            )
        latest = max(found, key=lambda one: one.started_at)
        return replace(rehearsal_view(view, latest), output=latest.output if caller.role is UserRole.ADMIN else ())

    @handles(restores.STOP_REHEARSAL)
    async def stop(self, request: restores.StackRequest, caller: Caller) -> RehearsalView:
        await self._writer.execute(StopRehearsal(stack=request.name, principal=caller.principal))
        return await self.find(restores.RehearsalRequest(name=request.name), caller)
