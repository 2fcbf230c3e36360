"""Syncs a source on behalf of some of its stacks. It is polled as usual, but only those stacks are repaired."""

from __future__ import annotations

from contextlib import suppress

from stackd.api.control.commits import CommitState
from stackd.base.errors import StackdError, Unavailable
from stackd.engine.state.model import Source
from stackd.engine.state.sources.reasons import sync_error
from stackd.manager.control.handlers import SourceControl
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.data_gate import DataGate
from stackd.manager.sources.deciding.drift_correction import repair_command
from stackd.manager.views.sources.commits import Focus, commit_result, is_refusal, source_chain


async def sync_stacks(
    writer: Writer, gate: DataGate, sources: SourceControl, source: Source, focus: Focus, *, repairs: bool
) -> None:
    """Poll a source, after those that it follows, and undo manual changes to the stacks of `focus` if `repairs`.

    Raises StackdError if the source can't be read. A refusal of the commit is left to its result, as it may be a neighbour's.
    """
    for upstream in reversed(source_chain(writer.view, source)[1:]):
        with suppress(StackdError):  # the result of the commit reports it
            await sources.sync_now(upstream.name, approve_prune=False, adopt=False, insist=False)
    try:
        await sources.sync_now(source.name, approve_prune=False, adopt=False, insist=False)
    except StackdError as error:
        if isinstance(error, Unavailable) or not is_refusal(error.code):
            raise
    if repairs and (command := repair_command(writer.view, source.name, focus.stacks)) is not None:
        await gate.execute(command)


def check_not_refused(writer: Writer, source: Source, focus: Focus) -> None:
    """Raise StackdError if an error keeps the source's newest commit from the stacks of `focus`."""
    if (status := writer.view.source_statuses.get(source.name)) is not None and sync_error(status).message:
        result = commit_result(writer.view, source, status.seen, writer.deadline_time(), focus)
        if result.state is CommitState.REFUSED:
            raise StackdError("source.commit.refused", result.message, hint="push a commit that corrects the error")
