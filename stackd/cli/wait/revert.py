"""Detects that a failed deployment was reverted automatically, so that the waiting command can report it."""

from __future__ import annotations

from collections.abc import Callable

from stackd.api.control.revisions import RevisionView
from stackd.api.control.service import HISTORY, HistoryRequest
from stackd.cli.core.errors import RolledBack, RolloutError
from stackd.cli.core.invocation import Daemon
from stackd.cli.wait.poll import POLL_INTERVAL_SECONDS, poll_until

REVERT_SECONDS = 3.0
"""Maximum time to wait for a failed deployment to be reverted to the previous version, if there is one."""

_COMMIT = 12

IsOurs = Callable[[RevisionView], bool]
"""Selects a command's deployment in the history. The latest match counts."""


def or_revert(daemon: Daemon, error: RolloutError, is_ours: IsOurs | None) -> RolloutError:
    """Return RolledBack if the cluster reverts the failed deployment within REVERT_SECONDS, and otherwise `error`."""
    if is_ours is None:
        return error
    return poll_until(lambda: _find_revert(daemon, is_ours), REVERT_SECONDS, POLL_INTERVAL_SECONDS) or error


def _find_revert(daemon: Daemon, is_ours: IsOurs) -> RolledBack | None:
    """Return the error to report if the deployment history shows that the caller's deployment, the latest record that matches
    `is_ours`, has been reverted to an earlier version. Otherwise return None.
    """
    revisions = daemon.call(HISTORY, HistoryRequest()).items
    position = next((index for index, one in enumerate(revisions) if is_ours(one) and not one.back_from), None)
    if position is None:
        return None
    failed = revisions[position]
    automatic = (one for one in revisions[:position] if one.principal.startswith("system:"))
    revert = next((one for one in automatic if one.back_from == failed.commit), None)
    if revert is None:
        return None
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
