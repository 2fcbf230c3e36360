"""Finds out whether a failed deployment was reverted automatically and what is left of it, for the waiting command's error."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import NamedTuple

from stackd.api.control.revisions import RemainsView, RevisionView
from stackd.api.control.service import HISTORY, HistoryRequest
from stackd.base.errors import StackdError
from stackd.cli.core.errors import RolledBack, RolloutError
from stackd.cli.core.invocation import Daemon
from stackd.cli.wait.poll import POLL_INTERVAL_SECONDS, poll_until

REVERT_SECONDS = 3.0
"""Maximum time to wait for a failed deployment to be reverted to the previous version, if there is one."""

_COMMIT = 12

IsOurs = Callable[[RevisionView], bool]
"""Selects a command's deployment in the history. The latest match counts."""


class OwnRevision(NamedTuple):
    """A command's deployment. `reverts` is True if the command knows that a failure reverts it, which an older manager's
    history doesn't say.
    """

    is_ours: IsOurs
    reverts: bool = False


class _Records(NamedTuple):
    failed: RevisionView
    revert: RevisionView | None


def final_error(daemon: Daemon, error: RolloutError, deployment: OwnRevision | None) -> RolloutError:
    """Return RolledBack if the cluster reverts the failed deployment within REVERT_SECONDS, and otherwise `error`. Either
    says what is left of the deployment.
    """
    if deployment is None:
        return error
    try:
        records = _find_records(daemon, deployment)
    except StackdError:
        return error  # the failure is known, and matters more than a history that can't be read
    if records is None:
        return error
    if records.revert is None and (deployment.reverts or records.failed.may_revert):
        records = poll_until(lambda: _find_revert(daemon, deployment), REVERT_SECONDS, POLL_INTERVAL_SECONDS) or records
    if records.revert is not None:
        error = _revert_error(records.failed, records.revert)
    add_remains(error, records.failed.remains)
    return error


def add_remains(error: RolloutError, remains: Iterable[RemainsView]) -> None:
    """Name in an error the services that still run the failed release, and the command that returns them."""
    for part in remains:
        error.message = "; ".join(filter(None, (error.message, part.message)))
        error.hint = part.extend_hint(error.hint or "")


def _find_revert(daemon: Daemon, deployment: OwnRevision) -> _Records | None:
    records = _find_records(daemon, deployment)
    if records is None or records.revert is None:
        return None
    return records


def _find_records(daemon: Daemon, deployment: OwnRevision) -> _Records | None:
    """Find the latest record of a deployment in the history, and that of its automatic revert."""
    revisions = daemon.call(HISTORY, HistoryRequest()).items
    for position, failed in enumerate(revisions):
        if deployment.is_ours(failed) and not failed.back_from:
            automatic = (later for later in revisions[:position] if later.principal.startswith("system:"))
            return _Records(failed, next((later for later in automatic if later.back_from == failed.commit), None))
    return None


def _revert_error(failed: RevisionView, revert: RevisionView) -> RolledBack:
    stacks = revert.changed or ()
    summary = "reverted to the previous version"
    if failed.source and stacks:
        summary = f"source {failed.source}: {', '.join(stacks)} {'was' if len(stacks) == 1 else 'were'} reverted"
    elif failed.source:
        summary = f"source {failed.source} was reverted to {revert.commit[:_COMMIT]}"
    hint = "run `stackd history` to see both revisions, then deploy a fixed version"
    if failed.snapshots:
        target = stacks[0] if len(stacks) == 1 else revert.id
        hint += f"; to undo its changes to the data too, run `stackd rollback {target} --with-data`"
    error = RolledBack("rollout.rolled_back", f"{summary}: {failed.message}", hint=hint)
    error.evidence = failed.evidence
    return error
