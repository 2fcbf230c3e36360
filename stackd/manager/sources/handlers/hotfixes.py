"""The handler for `stackd approve --stack STACK --ref REF`, which deploys stacks without testing them upstream."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from msgspec.structs import replace

from stackd.api.control.builders import HOTFIX_IS_BUILDING
from stackd.api.control.plans import PlanSourceRequest
from stackd.api.control.sources import DEPLOY_HOTFIX, HotfixRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import Refused
from stackd.engine.admit.inputs import RecordAction, Rejected, RequestHotfixBuilds
from stackd.engine.admit.precondition import Precondition, Subject
from stackd.engine.state.model import Source
from stackd.engine.state.model.builds import Build, BuildState
from stackd.gitops.snapshot import Preview, SourceSnapshot
from stackd.manager.core.planned_writes import Write, write_as_planned
from stackd.manager.core.reply import accepted
from stackd.manager.core.writer import Writer
from stackd.manager.sources.builds.matching import match_builds
from stackd.manager.sources.deciding.decision import PreparedDeployment
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.deciding.image_waits import image_waits
from stackd.manager.sources.options import SyncOptions
from stackd.manager.sources.plans.planner import SourcePlanner

_HOTFIX = SyncOptions(force=False, is_hotfix=True)


class HotfixHandlers:
    """RPC handler that deploys hotfixes, with the rights of their source. A hotfix that lacks an image asks for its build,
    and is refused until that has ended.
    """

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
        read = (await self._planner.read(planned)).snapshot
        commit, _ = match_builds(view, name, read, self._writer.deadline_time())
        if request.plan:
            await self._check_digest(planned, request.plan, read)
        drafted = (await self._deployer.decide(commit, _HOTFIX, view.now)).outcome
        if isinstance(drafted, Rejected):
            accepted(drafted)
        assert isinstance(drafted, PreparedDeployment), "a hotfix has a stack"
        if missing := tuple(build for build in commit.builds if build.is_missing):
            await self._writer.execute(
                RequestHotfixBuilds(
                    source=name,
                    commit=read.label,
                    stacks=tuple(read.stack_names()),
                    builds=tuple(map(_as_new, missing)),
                    principal=caller.principal,
                )
            )
            raise _unbuilt(view.sources.get(name), missing)
        for wait in () if request.at_once else image_waits(view, name, drafted.prepared, drafted.changed, view.now):
            hint = "push the image, or add --now if the nodes have it"
            raise Refused("source.waits", f"cannot deploy the hotfix: its registry doesn't have {wait.awaited}", hint=hint)
        hotfix = drafted._replace(command=replace(drafted.command, hotfix_by=str(caller.principal)))

        async def write() -> None:
            accepted(await self._deployer.submit(hotfix, precondition))
            message = f"hotfix {read.label} deployed to {', '.join(request.stacks)}"
            await self._writer.execute(
                RecordAction(kind="source.hotfix", subject=name, message=message, principal=caller.principal)
            )

        return write

    async def _check_digest(self, planned: PlanSourceRequest, digest: str, read: SourceSnapshot) -> None:
        """Raise Refused unless `digest` is that of the hotfix's plan, as it is now or as it was before its builds."""
        try:
            await self._planner.check_digest(planned, digest, Preview(read))
        except Refused as error:
            if error.code != "plan.stale" or not any(stack.recipes for stack in read.stacks):
                raise
            await self._planner.check_digest(planned, digest, Preview(read, is_before_builds=True))


def _as_new(build: Build) -> Build:
    return replace(build, state=BuildState.WANTED, images=(), error="", last_lines=())


def _unbuilt(source: Source | None, builds: Sequence[Build]) -> Refused:
    """Return the refusal of a hotfix whose builds have been requested."""
    message = f"cannot deploy the hotfix yet: it needs the build of {', '.join(build.subject for build in builds)}"
    if source is None or source.has_builder:
        return Refused(HOTFIX_IS_BUILDING, message, hint="run the command again when the source's builder has finished")
    hint = (
        f"run `stackd sync {source.name} --build` in a checkout, or `stackd source update {source.name} --builder NODE`, "
        "and then this command again"
    )
    return Refused("build.builder.none", f"{message}, and source {source.name} has no builder", hint=hint)
