"""Asks the engine to retry failed services, after a user's `apply` or `sync`. Polls and webhooks never do."""

from __future__ import annotations

from collections.abc import Container

from stackd.api.rpc.method import Caller
from stackd.engine.admit.commands.releases.retries import is_retryable
from stackd.engine.admit.inputs import RetryServices
from stackd.engine.state.model import Service
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.sources.previews import is_selected
from stackd.engine.state.values import Principal
from stackd.engine.state.view import View
from stackd.manager.core.writer import Writer
from stackd.manager.deploy.planned_steps import data_question, retry_step


def failed_services(view: View, stacks: Container[str], *, even_if_started: bool) -> list[Service]:
    """Return the services of `stacks` that a retry would cover."""
    failed = filter(None, (view.services.get(outcome.key) for outcome in view.outcomes_in(OutcomeState.FAILED)))
    own = (service for service in failed if service.stack in stacks)
    return [service for service in own if is_retryable(view, service, even_if_started=even_if_started)]


async def retry_stacks(
    writer: Writer, stacks: Container[str], principal: Principal, *, even_if_started: bool = False
) -> tuple[str, ...]:
    """Retry the failed services of `stacks`, and return their names. Raises Refused if that would give up data."""
    failed = failed_services(writer.view, stacks, even_if_started=even_if_started)
    if (question := data_question(writer.view, (retry_step(writer.view, service) for service in failed))) is not None:
        raise question
    names = tuple(sorted(service.name for service in failed))
    if names:
        await writer.execute(RetryServices(names=names, principal=principal, even_if_started=even_if_started))
    return names


async def retry_source(writer: Writer, name: str, caller: Caller, only: Container[str] | None = None) -> None:
    """Do the same for the caller's stacks in a source, or in all if `name` is "". Suspended sources are left alone."""
    sources = {
        one.name for one in writer.view.sources.values() if is_selected(writer.view, one.name, name) and one.suspension is None
    }
    owned = (one.name for one in writer.view.stacks.values() if one.owner.source in sources)
    stacks = {one for one in owned if (only is None or one in only) and (caller.limit is None or caller.limit.covers(one))}
    await retry_stacks(writer, stacks, caller.principal)
