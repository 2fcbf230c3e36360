"""Decides whose snapshots a cluster makes: its own, which its rebuild will recognize, or those of a trial. No I/O.

A trial is recognized automatically, because a user who forgot an option would spoil the target. This only prevents mistakes,
since the target's password gives access to every snapshot.
"""

from __future__ import annotations

import hashlib

from stackd.engine.state.sources.cluster_file_entries import declaration, managing_source
from stackd.engine.state.values import PauseReason
from stackd.engine.state.view import View
from stackd.engine.state.volumes.restore_history import data_history
from stackd.gitops.git.remote import repository_of
from stackd.manager.volumes.backup_policy import paused_schedules


def owner_digests(view: View, source: str) -> list[str]:
    """Return what a cluster has in common with its rebuild: its recovery keys and the place of its cluster file, each combined
    with the environment of `source`. One match is enough, because a key can be replaced and a repository can move.
    """
    facts = [key.recipient for key in declaration(view).recovery_keys]
    if (file := managing_source(view)) is not None:
        facts.append(f"{repository_of(file.location)} {file.ref} {file.path}")
    return [hashlib.sha256(f"{fact} {environment_of(view, source)}".encode()).hexdigest()[:16] for fact in facts]


def environment_of(view: View, source: str) -> str:
    return row.environment if (row := view.sources.get(source)) is not None else ""


def is_trial(view: View, volume: str) -> bool:
    """Return True while a volume's snapshots must not count for other clusters.

    That always depends on a paused schedule, which `stackd status` lists with the command that ends it.
    """
    history, paused = data_history(view), paused_schedules(view)
    if history.is_trial and not paused.keys().isdisjoint(history.borrowed):
        return True
    if volume not in paused:
        return False
    has_foreign = any(one.volume == volume for survey in history.surveys for one in survey.foreign)
    started_empty = paused[volume][0].reason in (PauseReason.RELEASED, PauseReason.FOREIGN)
    return volume in history.borrowed or (has_foreign and started_empty)
