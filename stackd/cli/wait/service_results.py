"""Says in a command's error what each service of a failed release runs (design/releases). No I/O."""

from __future__ import annotations

from collections.abc import Sequence

from stackd.api.control.revisions import RemainsView, rollback_step
from stackd.api.views import ServiceResultView, describe_services
from stackd.cli.core.errors import RolledBack, RolloutError, RolloutFailed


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


def fail_if_down(error: RolloutError) -> RolloutError:
    """Turn the error of a rollback into that of a failure if one of its services may be down. Exit code 6 says that none is."""
    down = [result.service for result in error.services if result.may_be_down]
    if not down or not isinstance(error, RolledBack):
        return error
    failure = RolloutFailed("rollout.failed", "")
    vars(failure).update(vars(error), code=failure.code)
    failure.message = f"{error.message}; may be down: {', '.join(down)}"
    failure.more_about = down[0]
    return failure
