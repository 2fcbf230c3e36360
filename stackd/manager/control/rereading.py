"""The handler for `stackd sync --reread`, which deploys what an upgrade of stackd has left as it was."""

from __future__ import annotations

from stackd.api.control.commits import REREAD, RereadRequest
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.base.errors import NotFound, StackdError
from stackd.base.waiting import STACKS_SKIPPED
from stackd.engine.admit.inputs import RecordAction
from stackd.engine.state.sources.progress import stacks_of_source
from stackd.manager.control.handlers import SourceControl
from stackd.manager.core.writer import Writer
from stackd.manager.sources.handlers.commit_results import find_source
from stackd.manager.sources.options import Reread
from stackd.manager.sources.upgrade.baseline import NO_BASELINE, stored_baseline


class RereadHandlers:
    def __init__(self, writer: Writer, sources: SourceControl) -> None:
        self._writer = writer
        self._sources = sources

    @handles(REREAD)
    async def reread(self, request: RereadRequest, caller: Caller) -> Empty:
        source = find_source(self._writer.view, request.source).name
        self._check_stacks(source, request.stacks)
        message = f"reread of {', '.join(request.stacks) or 'all stacks'} requested"
        if request.variables:
            message += f"; new values of {', '.join(request.variables)} accepted"
        await self._writer.execute(
            RecordAction(kind="source.sync", subject=source, message=message, principal=caller.principal)
        )
        try:
            await self._sources.sync_now(
                source, approve_prune=False, adopt=False, insist=False, reread=Reread(request.stacks, request.variables)
            )
        except StackdError as error:
            if not self._concerns_other_stacks(error, source, request.stacks):
                raise
        return Empty()

    def _check_stacks(self, source: str, stacks: tuple[str, ...]) -> None:
        view = self._writer.view
        baseline = stored_baseline(view, view.source_statuses.get(source)) or NO_BASELINE
        known = stacks_of_source(view, source).union(baseline.withheld)
        for stack in stacks:
            if stack not in known:
                message = f'source {source} has no stack "{stack}"'
                raise NotFound("stack.unknown", message, hint="run `stackd stack ls` to list the stacks")

    def _concerns_other_stacks(self, error: StackdError, source: str, stacks: tuple[str, ...]) -> bool:
        status = self._writer.view.source_statuses.get(source)
        if error.code != STACKS_SKIPPED or not stacks or status is None:
            return False
        return not any(file.stack in stacks for file in status.skipped)
