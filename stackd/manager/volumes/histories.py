"""Finds the history in a backup target that a volume or the cluster state belongs to. No I/O."""

from __future__ import annotations

from stackd.backup.histories import History, UntaggedSpan
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View


def state_history(view: View) -> History:
    """Return the history of the backups of the cluster state."""
    assert view.cluster is not None
    return History(view.cluster.id)


def history_of(view: View, copy: Volume) -> History:
    """Return the history that the backups of one copy of a volume continue."""
    assert view.cluster is not None
    return History(view.cluster.id, UntaggedSpan(copy.hostname, copy.since, view.now))
