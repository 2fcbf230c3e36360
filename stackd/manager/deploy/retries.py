"""Asks the engine to retry what never started, after a user's `apply` or `sync`. Polls and webhooks never do."""

from __future__ import annotations

from collections.abc import Container

from stackd.api.rpc.method import Caller
from stackd.engine.admit.commands.retries import is_retryable
from stackd.engine.admit.inputs import RetryServices
from stackd.engine.state.outcomes import OutcomeState
from stackd.engine.state.values import Principal
from stackd.manager.core.writer import Writer


async def retry_stacks(writer: Writer, stacks: Container[str], principal: Principal) -> tuple[str, ...]:
    """Retry the services of `stacks` that failed before they started, and return their names."""
    view = writer.view
    failed = filter(None, (view.services.get(one.key) for one in view.outcomes_in(OutcomeState.FAILED)))
    names = tuple(sorted(one.name for one in failed if one.stack in stacks and is_retryable(view, one)))
    if names:
        await writer.execute(RetryServices(names=names, principal=principal))
    return names


async def retry_source(writer: Writer, name: str, caller: Caller, only: Container[str] | None = None) -> None:
    """Do the same for the caller's stacks in a source, or in all if `name` is "". Suspended sources are left alone."""
    sources = {one.name for one in writer.view.sources.values() if name in ("", one.name) and one.suspension is None}
    owned = (one.name for one in writer.view.stacks.values() if one.owner.source in sources)
    stacks = {one for one in owned if (only is None or one in only) and (caller.limit is None or caller.limit.covers(one))}
    await retry_stacks(writer, stacks, caller.principal)
