"""The leader's scheduled backups of volumes. `backup_policy.py` computes when they are due."""

from __future__ import annotations

import logging
from collections import Counter, defaultdict
from datetime import UTC, datetime
from functools import partial

from stackd.api.agent.volumes import ExpireSnapshots
from stackd.base.errors import StackdError
from stackd.base.time import SECOND, Clock, Instant
from stackd.engine.state.status import Volume
from stackd.engine.state.values import SYSTEM, NodeState
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.volumes.backup_policy import Scheduled, due_at, scheduled
from stackd.manager.volumes.backups import VolumeBackups, label_of

log = logging.getLogger(__name__)

LOOK_SECONDS = 20.0
"""Interval between checks for due backups. Schedules have a resolution of one minute."""

AT_ONCE = 4
"""Maximum number of concurrent backups in the cluster."""


class BackupSchedule:
    """Controller for scheduled volume backups.

    Old snapshots are removed only while no backup uses the same target, because restic cannot do both at once.
    """

    def __init__(self, writer: Writer, backups: VolumeBackups, clock: Clock) -> None:
        self._writer = writer
        self._backups = backups
        self._clock = clock
        self.controller = Controller("volume-backups", self._reconcile, (), LOOK_SECONDS)
        self._users: Counter[str] = Counter()
        self._untidy: defaultdict[str, dict[str, tuple[Volume, ExpireSnapshots]]] = defaultdict(dict)
        self._tidied: set[str] = set()
        """Targets from which old snapshots are currently being removed."""

    async def _reconcile(self) -> None:
        for one in self._due():
            self.controller.start_job(one.copy.key, partial(self._serve, one))

    def _due(self) -> list[Scheduled]:
        """Return the due backups that can start now."""
        view, now = self._writer.view, self._clock.now()
        found = []
        for one in scheduled(view):
            status = view.node_statuses.get(one.copy.node_id)
            is_there = status is not None and status.state is NodeState.READY
            if is_there and one.copy.key not in self.controller.jobs and self._place(one) not in self._tidied:
                due = self._due_at(one)
                if due is not None and due <= now:
                    found.append(one)
        running = len(self.controller.jobs) - len(self._tidied)  # a job that only removes old snapshots doesn't count
        return found[: max(0, AT_ONCE - running)]

    def _place(self, one: Scheduled) -> str:
        """Return the name of a backup's target, resolving the default if the stack file names none."""
        try:
            return self._backups.target(one.settings.to, one.copy.backup).name
        except StackdError:
            return one.settings.to

    def _due_at(self, one: Scheduled) -> Instant | None:
        try:
            return due_at(one.copy, one.settings)
        except StackdError as error:  # this host may lack a time zone that the file's validator knew
            log.warning("cannot evaluate backup schedule: service=%s error=%s", one.service.name, error.message)
            return None

    async def _serve(self, one: Scheduled) -> None:
        place = self._place(one)
        self._users[place] += 1
        try:
            target = await self._backups.target_or_failure(one.copy, place)
            steps = self._backups.back_up(one.copy, target, SYSTEM, before=one.settings.before, stops=one.settings.stops)
            async for _ in steps:
                pass
            self._untidy[place][label_of(self._writer.view, one.copy)] = one.copy, self._tidying(one)
        except StackdError as error:
            log.warning("backup failed: volume=%s code=%s error=%s", one.copy.name, error.code, error.message)
        finally:
            self._users[place] -= 1
        if not self._users[place]:
            await self._tidy(place)

    def _tidying(self, one: Scheduled) -> ExpireSnapshots:
        """Return the retention request for a volume. Disk space is reclaimed (restic prune) once a week."""
        settings, known = one.settings, one.copy.backup
        is_new_week = known is not None and known.at > 0 and _week(known.at) != _week(self._clock.now())
        label = label_of(self._writer.view, one.copy)
        return ExpireSnapshots(label=label, keep=settings.keep, time_zone=settings.time_zone, prune=is_new_week)

    async def _tidy(self, place: str) -> None:
        untidy = self._untidy.pop(place, {})
        self._tidied.add(place)
        try:
            for copy, work in untidy.values():
                repository = self._backups.opened(self._backups.target(place, copy.backup))
                await self._backups.works(copy.node_id).result(repository, work)
        except StackdError as error:  # retried after the next backup
            log.info("failed to remove old snapshots: target=%s error=%s", place, error.message)
        finally:
            self._tidied.discard(place)


def _week(at: Instant) -> tuple[int, int]:
    year, week, _ = datetime.fromtimestamp(at / SECOND, UTC).isocalendar()
    return year, week
