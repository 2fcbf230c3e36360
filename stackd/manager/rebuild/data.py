"""Predicts the data of a rebuild, by choosing snapshots as the rebuilt cluster would. No I/O."""

from __future__ import annotations

import shlex
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence

from stackd.api.control.cluster_file import GapKind, GapView, RestoredVolumeView
from stackd.api.views import rfc3339
from stackd.backup.pointers import volume_of
from stackd.backup.snapshots import Snapshot
from stackd.base.errors import Refused, StackdError
from stackd.engine.state.model import Service
from stackd.engine.state.status import Volume
from stackd.engine.state.values import BackupTarget
from stackd.engine.state.view import View
from stackd.engine.state.volumes.backup_folders import backup_folders_of
from stackd.engine.state.volumes.copies import copy_arguments, identity_of
from stackd.engine.state.volumes.departures import is_outside_cluster
from stackd.engine.state.volumes.disposable import is_disposable
from stackd.engine.state.volumes.restore_history import target_name
from stackd.engine.state.volumes.slot_volumes import mounts_again, own_anonymous_volumes, service_volumes
from stackd.engine.state.volumes.task_data import DataKind, kind_of, users_of
from stackd.manager.volumes.choice import AMBIGUOUS
from stackd.manager.volumes.histories import own_snapshots
from stackd.manager.volumes.missing_restores import choose_for_missing
from stackd.manager.volumes.owners import is_trial

EXPORT = "run `stackd cluster export DIR --force`, and commit the result"

Listings = Mapping[str, Sequence[Snapshot] | StackdError]
"""The snapshots and pointers in each target of the rebuilt cluster, or the error of listing it."""


def is_lasting(view: View, service: Service | None) -> bool:
    if service is None or service.removing or service.one_off is not None:
        return False
    return (stack := view.stacks.get(service.stack)) is None or stack.preview is None


def restoring_targets(rebuilt: View) -> list[BackupTarget]:
    """Return the targets that a rebuilt cluster would restore from."""
    names = {_target_of(rebuilt, one) for one in rebuilt.restoring_services()}
    return [one for one in rebuilt.cluster.backup_targets if one.name in names] if rebuilt.cluster is not None else []


def _target_of(view: View, service: Service) -> str:
    return target_name(view, service.settings.backup) if service.settings.backup is not None else ""


def _gap(name: str, why: str, fix: str) -> GapView:
    return GapView(kind=GapKind.DATA, subject=name, why=why, fix=fix)


class DataForecast:
    """Compares the data of the cluster `live` with what `rebuilt`, which has deployed the newest commits, would restore."""

    def __init__(self, live: View, rebuilt: View, listings: Listings) -> None:
        self._live = live
        self._rebuilt = rebuilt
        self._listings = listings
        self._entries: defaultdict[tuple[str, str], list[Snapshot]] = defaultdict(list)
        for target, listing in listings.items():
            for one in () if isinstance(listing, StackdError) else listing:
                self._entries[target, volume_of(one)].append(one)

    def results(self) -> Iterator[GapView | RestoredVolumeView]:
        """Yield each snapshot that would be restored, and each reason why data would be lost, outdated or wait for a person."""
        restorers = {name: one for one in self._rebuilt.restoring_services() for name in self._awaited_by(one)}
        for name in sorted({*restorers, *(one.name for one in self._live.volumes.values())}):
            copies = [one for one in self._live.copies_of(name) if self._has_data(one)]
            if name not in restorers:
                yield from filter(None, map(self._not_restored, copies))
            elif len(copies) > 1:
                why = "it has different data on several nodes, so a person would have to choose the snapshots"
                yield _gap(name, why, "give each copy a name or path of its own")
            else:
                yield from self._restored(name, restorers[name], next(iter(copies), None))

    def _awaited_by(self, service: Service) -> tuple[str, ...]:
        """Return the data that a rebuilt service would wait for. Its anonymous volumes go by their present names."""
        stored = self._rebuilt.specs.get(service.spec)
        if stored is None:
            return ()
        settings = service.settings
        named = (
            *service_volumes(self._rebuilt, service.name, stored.spec, settings.replicas),
            *backup_folders_of(self._rebuilt, service),
        )
        present = self._live.service_named(service.name)
        if present is None:
            return named
        target = _target_of(self._rebuilt, service)
        kept = {
            copy.name for copy in own_anonymous_volumes(self._live, present) if mounts_again(service, stored.spec, copy.target)
        }
        return (*named, *sorted(name for name in kept if any(entry.anonymous_path for entry in self._entries[target, name])))

    def _has_data(self, copy: Volume) -> bool:
        return bool(copy.since) and any(is_lasting(self._live, self._live.service_named(one.service)) for one in copy.holders)

    def _not_restored(self, copy: Volume) -> GapView | None:
        committed = list(filter(None, (self._rebuilt.service_named(one.service) for one in copy.holders)))
        services = committed or list(filter(None, (self._live.service_named(one.service) for one in copy.holders)))
        targets = self._rebuilt.cluster.backup_targets if self._rebuilt.cluster is not None else ()
        if kind_of(copy) is not DataKind.VOLUME and not users_of(self._live, copy):
            return None  # its service no longer mounts it
        if kind_of(copy) is DataKind.ANONYMOUS and is_disposable(self._live, copy):
            return None
        view = self._rebuilt if committed else self._live
        if kind_of(copy) is DataKind.FOLDER and not any(copy.name in backup_folders_of(view, one) for one in services):
            why = f"{services[0].name} writes to this folder of {copy.hostname}, which has no backup"
            return _gap(copy.name, why, f"add `folders: [{copy.name}]` to its `x-stackd.backup`, or mount it read-only")
        if copy.backup is None or not copy.backup.snapshot:
            is_scheduled = any(one.settings.backup for one in services)
            fix = self._backup_command(copy) if is_scheduled else "add `x-stackd.backup` to its service"
            why = "it has no backup, so its data would be lost"
            if copy.target:
                why = f"{services[0].name} keeps {copy.target} in this anonymous volume, and {why}"
            return _gap(copy.name, why, fix)
        if all(one.name != copy.backup.target for one in targets):
            return _gap(copy.name, f"its backup is in {copy.backup.target}, which the cluster file lacks", EXPORT)
        if not any(one.settings.restores_missing for one in services):
            fix = "add `x-stackd: {volumes: {when_missing: restore}}` to its service, beside `backup`"
            return _gap(copy.name, "its backup would have to be restored by hand", fix)
        if committed and copy.target:
            why = f"its backup wouldn't return to {copy.target} of {committed[0].name}"
            return _gap(copy.name, why, f"unless the newest commit replaces that volume, {self._backup_command(copy)}")
        if committed:
            return _gap(
                copy.name, f"{committed[0].name} doesn't use it in the newest commit", "keep its name in the stack file"
            )
        return None  # its service is reported as missing

    def _restored(self, name: str, service: Service, copy: Volume | None) -> Iterator[GapView | RestoredVolumeView]:
        if not (target := _target_of(self._rebuilt, service)):
            yield _gap(name, f"the cluster file lacks the backup target of {service.name}", EXPORT)
            return
        if isinstance(error := self._listings[target], StackdError):
            yield _gap(name, f"{target} can't be read: {error.message}", f"make {target} reachable, or correct its entry")
            return
        group = {one: self._entries[target, one] for one in self._awaited_by(service)}
        try:
            choice = choose_for_missing(self._rebuilt, service, name, group)
        except Refused as refusal:
            fix = self._fix(name, copy, target, resumes=refusal.code == AMBIGUOUS)
            yield _gap(name, f"it would wait for a person: {refusal.message}", fix)
            return
        if choice is not None:
            snapshot = choice.snapshot
            yield RestoredVolumeView(name=name, target=target, backed_up_at=rfc3339(snapshot.at), snapshot=snapshot.id)
            if copy is not None and not self._is_current(copy, snapshot):
                why = f"it would get snapshot {snapshot.id}, which is not the last backup of its present data"
                yield _gap(name, why, self._fix(name, copy, target, resumes=True))
        elif copy is not None:
            lack = f"{target} has no snapshot of it" if copy.backup and copy.backup.snapshot else "it has no backup"
            yield _gap(name, f"{lack}, so its data would be lost", self._fix(name, copy, target))

    def _is_current(self, copy: Volume, snapshot: Snapshot) -> bool:
        """Return True for a copy's recorded snapshot, and for a later one of its present data, as a move leaves."""
        if copy.backup is not None and copy.backup.snapshot == snapshot.id:
            return True
        is_later = copy.backup is None or (snapshot.at > copy.backup.at and snapshot.generation >= copy.backup.restored_as)
        is_undone = snapshot.position[1] and snapshot.generation < identity_of(copy).generation  # by stackd 1.1
        return is_later and not is_undone and bool(own_snapshots(self._live, copy, [snapshot]))

    def _fix(self, name: str, copy: Volume | None, target: str, *, resumes: bool = False) -> str:
        if copy is None:
            return "deploy its service, and back it up"
        first = "" if _location(self._live, target) == _location(self._rebuilt, target) else "deploy the cluster file, then "
        then = f", then `stackd backup resume {shlex.quote(name)}`" if resumes or is_trial(self._live, name) else ""
        return f"{first}{self._backup_command(copy, target)}{then}"

    def _backup_command(self, copy: Volume, target: str = "") -> str:
        if is_outside_cluster(self._live, copy):
            return "get its data back as `stackd status` shows, and back it up"
        to = f" --to {target}" if target and copy.backup is not None and copy.backup.target != target else ""
        return f"run `stackd volume backup {copy_arguments(self._live, copy)}{to}`"


def _location(view: View, target: str) -> str:
    return next((one.location for one in (view.cluster.backup_targets if view.cluster else ()) if one.name == target), "")
