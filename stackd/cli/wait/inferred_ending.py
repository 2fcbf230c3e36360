"""Infers the ending of a failed deployment from the history, for a cluster with a manager before 1.6, which stores none."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial

from stackd.api.control.revisions import EndingView, Remaining, RevisionView
from stackd.api.control.service import HISTORY, HistoryRequest
from stackd.api.views import ServiceResultView
from stackd.base.errors import StackdError
from stackd.base.time import SECOND, Duration
from stackd.cli.core.invocation import Daemon
from stackd.cli.wait.poll import polls

REVERT_TIME = Duration(3 * SECOND)
"""Maximum time to wait for a revert that may be due."""


def infer_ending(
    daemon: Daemon, results: Sequence[ServiceResultView], is_ours: Callable[[RevisionView], bool], *, reverts: bool = False
) -> EndingView:
    """Return the ending of the latest failed revision that `is_ours`. With `reverts`, the caller knows that it may be
    reverted, which the history of the oldest managers doesn't say.
    """
    updates = {result.update for result in results}
    if "proceeds" in updates:
        return EndingView(state="failed", remaining=Remaining.UPDATES)
    remaining = Remaining.REVERT if "returns" in updates else Remaining.NOTHING
    find_failed = partial(_find, daemon, lambda revision: is_ours(revision) and revision.result in ("failed", "rolled_back"))
    failed, revert = find_failed()
    if failed is None and updates == {""}:
        _await_write_check(daemon, is_ours)
        failed, revert = find_failed()
    if failed is None:
        return EndingView(state="failed", remaining=remaining)
    find_again = partial(_find, daemon, lambda revision: revision.id == failed.id)
    is_retried = False
    if revert is None and not remaining and (reverts or failed.may_revert):
        for latest, revert in polls(find_again, REVERT_TIME):
            is_retried = latest is not None and latest.result == "rolling"
            if revert is not None or is_retried:
                break
    if revert is None:
        return EndingView(state="failed", remaining=Remaining.DEPLOYMENT if is_retried else remaining, failed=failed.id)
    if revert.may_reinstate or (revert.result == "rolling" and "waits" not in updates):
        remaining = Remaining.REVERT
    return EndingView(state="rolled_back", remaining=remaining, failed=failed.id, revert=revert.id)


def _await_write_check(daemon: Daemon, is_ours: Callable[[RevisionView], bool]) -> None:
    """Wait for the result of a revision with a failed service. It comes only after a write check, which may bring a revert."""
    find = partial(_find, daemon, lambda revision: is_ours(revision) and revision.result == "rolling" and revision.may_revert)
    for undecided, _ in polls(find, REVERT_TIME):
        if undecided is None:
            return


def _find(daemon: Daemon, is_ours: Callable[[RevisionView], bool]) -> tuple[RevisionView | None, RevisionView | None]:
    """Find the latest record of a deployment in the history, and that of its automatic revert."""
    with suppress(StackdError):  # the failure is known, and matters more than a history that can't be read
        revisions = daemon.call(HISTORY, HistoryRequest()).items
        for position, failed in enumerate(revisions):
            if is_ours(failed) and not failed.back_from:
                automatic = (later for later in revisions[:position] if later.principal.startswith("system:"))
                return failed, next((later for later in automatic if later.back_from == failed.commit), None)
    return None, None
