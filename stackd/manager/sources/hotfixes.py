"""The handler for `stackd approve --stack STACK --ref REF`, which deploys stacks without testing them upstream."""

from __future__ import annotations

from functools import partial

from msgspec.structs import replace

from stackd.api.control.plans import PlanSourceRequest
from stackd.api.control.sources import DEPLOY_HOTFIX, HotfixRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import RecordAction
from stackd.engine.admit.precondition import Precondition, Subject
from stackd.gitops.runner import DeployResult
from stackd.manager.core.planned_writes import Write, write_as_planned
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer
from stackd.manager.sources.builds import build_waits
from stackd.manager.sources.deployer import SourceDeployer
from stackd.manager.sources.image_waits import image_waits
from stackd.manager.sources.planner import SourcePlanner


class HotfixHandlers:
    """RPC handler that deploys hotfixes, with the rights of their source."""

    def __init__(self, writer: Writer, planner: SourcePlanner, deployer: SourceDeployer) -> None:
        self._writer = writer
        self._planner = planner
        self._deployer = deployer

    @handles(DEPLOY_HOTFIX)
    async def deploy_hotfix(self, request: HotfixRequest, caller: Caller) -> Empty:
        if not (request.stacks and request.ref):
            raise Refused("plan.refused", "a hotfix needs a stack and a ref")
        await write_as_planned(partial(self._prepare, request, caller))
        return Empty()

    async def _prepare(self, request: HotfixRequest, caller: Caller) -> Write:
        view, name = self._writer.view, request.source
        precondition = Precondition.of(view, Subject(source=name))
        planned = PlanSourceRequest(source=name, commit=request.commit, stacks=request.stacks, hotfix=request.ref)
        snapshot = await self._deployer.with_images(name, (await self._planner.read(planned)).snapshot)
        for wait in build_waits(snapshot):
            message = f"cannot deploy the hotfix: it needs {wait.awaited}, and only a source's own commits are built"
            raise Refused(
                "source.waits", message, hint="push the fix to the source's branch, build it there, and name that ref"
            )
        if request.plan:
            await self._planner.check_digest(planned, request.plan)
        drafted = await self._deployer.draft(name, snapshot, (), view.now)
        if isinstance(drafted, DeployResult):
            accepted(drafted.reply)
            raise AssertionError("a draft without a command is a refusal")
        for wait in () if request.at_once else image_waits(view, name, drafted.prepared, drafted.changed, view.now):
            hint = "push the image, or add --now if the nodes have it"
            raise Refused("source.waits", f"cannot deploy the hotfix: its registry doesn't have {wait.awaited}", hint=hint)
        hotfix = drafted._replace(command=replace(drafted.command, hotfix_by=str(caller.principal)))

        async def write() -> None:
            accepted(await self._deployer.submit(hotfix, precondition))
            message = f"hotfix {snapshot.label} deployed to {', '.join(request.stacks)}"
            await self._writer.execute(
                RecordAction(kind="source.hotfix", subject=name, message=message, principal=caller.principal)
            )

        return write
