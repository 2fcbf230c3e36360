"""Restores the volumes that tasks wait for (`when_missing: restore`). An error never allows an empty start."""

from __future__ import annotations

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import aclosing, suppress
from functools import partial

from stackd.backup.snapshots import Snapshot
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.engine.admit.inputs import ReportMissingVolume
from stackd.engine.state.model import Cluster, Service
from stackd.engine.state.status import Volume
from stackd.engine.state.values import SYSTEM, BackupTarget
from stackd.engine.state.values.data_identity import AwaitedRestore, Candidacy
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import identity_of
from stackd.engine.state.volumes.missing_volumes import open_restores, restoring_service
from stackd.manager.core.controller import Controller
from stackd.manager.core.writer import Writer
from stackd.manager.volumes.backups import VolumeBackups
from stackd.manager.volumes.choice import AMBIGUOUS, Choice, Need, choose_snapshot
from stackd.manager.volumes.surveys import LIST_TIMEOUT_SECONDS
from stackd.util.retry import Backoff

POLL_INTERVAL_SECONDS = 20.0
MAX_RETRY_SECONDS = 120.0
MAX_CONCURRENT_RESTORES = 4


class MissingVolumeRestorer:
    """Runs each restore that the scheduler has asked for, until it succeeds or is no longer wanted."""

    def __init__(self, writer: Writer, backups: VolumeBackups) -> None:
        self._writer = writer
        self._backups = backups
        self._turns = asyncio.Semaphore(MAX_CONCURRENT_RESTORES)
        self.controller = Controller("missing-volumes", self._reconcile, (Cluster, Service, Volume), POLL_INTERVAL_SECONDS)

    async def _reconcile(self) -> None:
        wanted = {self._job_key(one): one for one in open_restores(self._writer.view)}
        for key in self.controller.jobs.keys() - wanted.keys():
            self.controller.jobs[key].cancel()
        for key, restore in wanted.items():
            self.controller.start_job(key, partial(self._keep_trying, restore))

    def _job_key(self, restore: AwaitedRestore) -> str:
        """Name a restore with the time at which its target was set, so that a corrected target is tried at once."""
        changed_at = 0
        with suppress(StackdError):  # the job reports it
            changed_at = self._target(restoring_service(self._writer.view, restore.volume)).created_at
        return f"{restore.volume}@{restore.node_id}/{changed_at}"

    def _target(self, service: Service | None) -> BackupTarget:
        return self._backups.target(service.settings.backup.to if service and service.settings.backup else "")

    async def _keep_trying(self, restore: AwaitedRestore) -> None:
        backoff = Backoff(1.0, MAX_RETRY_SECONDS)
        while (service := restoring_service(self._writer.view, restore.volume)) is not None:
            try:
                async with self._turns:
                    await self._restore(restore, service)
            except Unavailable:
                pass  # the node is reconnecting; if it stays away, the scheduler chooses another
            except StackdError as error:
                await self._writer.execute(ReportMissingVolume(name=restore.volume, error=error.message or error.code))
            await asyncio.sleep(backoff.next_delay())

    async def _restore(self, restore: AwaitedRestore, service: Service) -> None:
        target = self._target(service)
        try:
            async with asyncio.timeout(LIST_TIMEOUT_SECONDS):
                found = {name: await self._backups.snapshots(target, name, restore.node_id) for name in restore.group}
        except TimeoutError:
            raise StackdError(
                "backup.repository.failed", f"{target.name} didn't answer in {LIST_TIMEOUT_SECONDS:.0f} s"
            ) from None
        if (choice := choose_for_missing(self._writer.view, service, restore.volume, found)) is None:
            await self._writer.execute(ReportMissingVolume(name=restore.volume, absent_at=service.updated_at))
            return
        _check_no_former_copy(self._writer.view, restore.volume, choice.snapshot)
        async with aclosing(self._backups.restore(restore.volume, choice, target, restore.node_id, SYSTEM)) as steps:
            async for _ in steps:
                pass


def _check_no_former_copy(view: View, volume: str, snapshot: Snapshot) -> None:
    """Raise Refused if a surviving disk has an anonymous volume under its former name, since that may have later writes."""
    if not snapshot.anonymous_path:
        return
    for copy in view.volumes.values():
        if copy.name != volume and copy.candidacy is Candidacy.FOUND and identity_of(copy).lineage == snapshot.lineage:
            way = f"to use that, mount a volume with `name: {copy.name}` at {snapshot.anonymous_path}"
            raise Refused(AMBIGUOUS, f"{copy.hostname} still has it as {copy.name}, which may be newer than its backup; {way}")


def choose_for_missing(view: View, service: Service, volume: str, listings: Mapping[str, Sequence[Snapshot]]) -> Choice | None:
    """Return the snapshot of a missing volume, or None if it starts empty. `listings` are those of all volumes that its task
    lacks. Raises Refused if a person has to choose.
    """

    def choose(name: str) -> Choice | None:
        return choose_snapshot(view, Need(name, service=service, is_unattended=True), listings[name])

    if (choice := choose(volume)) is None and (other := next(filter(choose, listings), "")):
        raise Refused("backup.snapshot.unknown", f"its target has no snapshot of it, but has one of {other}")
    return choice
