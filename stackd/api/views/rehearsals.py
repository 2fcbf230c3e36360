"""Public descriptions of rehearsals, and of the snapshots that they and rollbacks use."""

from __future__ import annotations

import msgspec


class SavedVolumeView(msgspec.Struct, frozen=True, kw_only=True):
    """A snapshot of a volume. In a rollback, `kept` names the volumes that keep the replaced data."""

    volume: str
    target: str
    snapshot: str
    at: str | None
    kept: tuple[str, ...] = ()


class RehearsalView(msgspec.Struct, frozen=True, kw_only=True):
    """A run of the temporary stack `copy` on the backups of `stack`.

    - `ref`, `commit`: the branch that was tried, or "" for the deployed version.
    - `is_drill`: it ran the deployed version with the stack's own choice of services.
    - `state`: preparing | restoring | running, and then passed | failed | not-run, with the reason in `message`.
    - `output`: the error and the last log lines of what failed. Only `Control.Rehearsal` returns it, and only to admins.
    - `left_out`: the stacks with data that `stack` needs. The copy runs without them.
    """

    id: str
    stack: str
    copy: str
    ref: str
    commit: str
    is_drill: bool
    principal: str
    state: str
    message: str
    exit_code: int | None
    node: str
    volumes: tuple[SavedVolumeView, ...]
    started_at: str | None
    finished_at: str | None
    restore_seconds: float | None
    duration_seconds: float | None
    output: tuple[str, ...] = ()
    left_out: tuple[str, ...] = ()
