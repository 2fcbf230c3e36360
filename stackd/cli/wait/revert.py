"""Detects that a failed deployment was reverted automatically, so that the waiting command can report it."""

from __future__ import annotations

import time
from collections.abc import Callable

from stackd.api.control.revisions import RevisionView
from stackd.api.control.service import HISTORY, HistoryRequest
from stackd.cli.core.errors import RolledBack
from stackd.cli.core.invocation import Daemon
from stackd.cli.wait.poll import LOOK_SECONDS

REVERT_SECONDS = 3.0
"""Maximum time to wait for a failed deployment to be reverted to the previous version, if there is one."""

_COMMIT = 12


def raise_if_reverted(daemon: Daemon, is_ours: Callable[[RevisionView], bool]) -> None:
    """Raise RolledBack if the latest revision that matches `is_ours` is reverted within REVERT_SECONDS. Call this after a
    failure.
    """
    deadline = time.monotonic() + REVERT_SECONDS
    while time.monotonic() < deadline:
        revisions = daemon.call(HISTORY, HistoryRequest()).items
        place = next((index for index, one in enumerate(revisions) if is_ours(one) and not one.back_from), None)
        if place is not None and (back := [one for one in revisions[:place] if one.back_from == revisions[place].commit]):
            ours = revisions[place]
            hint = "run `stackd history` to see both revisions, then deploy a fixed version"
            where = (
                f"source {ours.source} was reverted to {back[0].commit[:_COMMIT]}"
                if ours.source
                else "reverted to the previous version"
            )
            raise RolledBack("rollout.rolled_back", f"{where}: {ours.message}", hint=hint)
        time.sleep(LOOK_SECONDS)
