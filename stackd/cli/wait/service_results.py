"""Waits for the updates that go on after a failure, and says in the command's error what each service runs (design/releases).

The manager decides which updates go on. One before version 1.5 names none, so its failures are reported at once.
"""

from __future__ import annotations

from collections.abc import Callable, Generator, Sequence
from contextlib import suppress

from stackd.api.control.revisions import RemainsView, rollback_step
from stackd.api.views import ServiceResultView, describe_services, describe_updates
from stackd.base.errors import StackdError
from stackd.base.time import Duration
from stackd.cli.core.errors import RolloutError
from stackd.cli.wait.poll import polls
from stackd.cli.wait.waiter import Report


def is_changing(results: Sequence[ServiceResultView]) -> bool:
    return any(result.is_changing for result in results)


def is_stalled(results: Sequence[ServiceResultView]) -> bool:
    """Return True if all that is left of a failing release waits for a person, a member or a node."""
    return not is_changing(results) and any(result.update == "waits" for result in results)


def last_update_reports(
    poll: Callable[[], Sequence[ServiceResultView]], timeout: Duration
) -> Generator[Report, None, Sequence[ServiceResultView]]:
    """Report the services that are still changing until none is or the time is up, and return the latest results."""
    known: Sequence[ServiceResultView] = ()
    with suppress(StackdError):  # the failure is known, and matters more than what follows it
        for results in polls(poll, timeout):
            known = results
            if not is_changing(results):
                break
            yield Report({"": "; ".join(describe_updates(results))})
    return known


def add_service_results(error: RolloutError, results: Sequence[ServiceResultView], remains: Sequence[RemainsView] = ()) -> None:
    """Say in an error what the services run and what may yet change, and add the hints of the failed stacks' `remains`."""
    described = {part.stack for part in remains}
    others = describe_services([result for result in results if result.stack not in described])
    error.message = "; ".join(filter(None, (error.message, *(part.message for part in remains), *others)))
    error.services = tuple(results)
    for part in remains:
        if part.rollback and f"`{part.rollback}`" not in error.full_hint():
            error.add_note(rollback_step(part.rollback, all_services=True, has_newer_data=part.has_newer_data))
        for advice in part.advice:
            error.add_note(advice)
