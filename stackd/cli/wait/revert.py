"""A deployment that has failed may give way to what was there before. Whoever waits for it is told so."""

from __future__ import annotations

import time
from collections.abc import Callable

from stackd.api.control.revisions import RevisionView
from stackd.api.control.service import HISTORY, HistoryRequest
from stackd.cli.core.errors import RolledBack
from stackd.cli.core.invocation import Daemon
from stackd.cli.wait.poll import LOOK_SECONDS

REVERT_SECONDS = 3.0
"""In which a deployment that has failed has given way to what was there before, if there was anything."""

_COMMIT = 12


def raise_if_reverted(daemon: Daemon, is_ours: Callable[[RevisionView], bool]) -> None:
    """Raise RolledBack if the latest revision that is ours gives way, at once if it can. Call this for one that has failed."""
    deadline = time.monotonic() + REVERT_SECONDS
    while time.monotonic() < deadline:
        revisions = daemon.call(HISTORY, HistoryRequest()).items
        place = next((index for index, one in enumerate(revisions) if is_ours(one) and not one.back_from), None)
        if place is not None and (back := [one for one in revisions[:place] if one.back_from == revisions[place].commit]):
            ours = revisions[place]
            hint = "`stackd history` shows both; deploy a version that works"
            where = (
                f"source {ours.source} went back to {back[0].commit[:_COMMIT]}"
                if ours.source
                else "went back to what was there before"
            )
            raise RolledBack("rollout.rolled_back", f"{where}: {ours.message}", hint=hint)
        time.sleep(LOOK_SECONDS)
