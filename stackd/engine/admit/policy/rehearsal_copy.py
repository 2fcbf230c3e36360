"""Admission check that no command opens a way out of a rehearsal's copy, which holds production data."""

from __future__ import annotations

from collections.abc import Iterable

from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import RowChange
from stackd.engine.state.model import Network, Row, Service, Stack
from stackd.engine.state.model.data_operations import Rehearsal
from stackd.engine.state.status import Volume
from stackd.engine.state.view import View


def check_copy_untouched(view: View, rehearsal: Rehearsal, changes: Iterable[RowChange]) -> None:
    """Raise Refusal if a command has changed the copy other than by removing it, or has made a service use a part of it."""
    if any(_touches(view, rehearsal, after) for _, after in changes):
        message = f"cannot change or use {rehearsal.copy}: it is the isolated copy of a rehearsal"
        raise Refusal("rehearsal.isolated", message, f"run `stackd rehearse {rehearsal.stack} --stop` to remove it")


def _touches(view: View, rehearsal: Rehearsal, row: Row | None) -> bool:
    match row:
        case Stack():
            return row.name == rehearsal.copy
        case Network(removing=False) | Volume(discarded=False, holders=(), candidacy=None):
            return rehearsal.owns(row.name)
        case Service(removing=False) if (stored := view.specs.get(row.submitted.spec)) is not None:
            container = stored.spec.container
            names = [one.network for one in stored.spec.networks] + [one.source for one in container.mounts]
            names += (one.source for one in (*container.configs, *container.secrets))
            return row.stack == rehearsal.copy or any(map(rehearsal.owns, names))
    return False
