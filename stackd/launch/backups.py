"""Asks where the application's data is backed up, and writes the schedule."""

from __future__ import annotations

from collections.abc import Iterable, Mapping

from stackd.backup.repository import is_location
from stackd.launch import sharing
from stackd.launch.application import Application, Service, words
from stackd.launch.findings import NONE, Edit, Finding, Findings, bad_answer, service_edit
from stackd.launch.lifecycle import is_meant_to_finish
from stackd.launch.repository import joined
from stackd.launch.written_files import DATABASE_SERVERS
from stackd.spec.document import MountDocument
from stackd.spec.volumes.mount_kinds import VOLUMES, MountKind, mount_kind
from stackd.spec.volumes.mount_targets import is_made_by_each_replica

BACKUP = "backup"
LOCAL_FOLDER = "/var/backups/stackd"

_SCHEDULE = "0 3 * * *"
_KEEP = {"daily": 7, "weekly": 4}


def offer_backup(application: Application, findings: Findings) -> None:
    """Ask at a first launch. Without an answer nothing is backed up, since a script hasn't chosen a place for its data."""
    first = application.first_launch
    if first is None or any(service.document.extension.backup for service in application.services.values()):
        return
    services = _services_with_data(application)
    if not services:
        return
    known = (f"{name} ({location})" for name, location in first.targets.items())
    choices = [*known, "a server folder", "sftp:USER@HOST:/DIR", "s3:URL", f"or {NONE}"]
    text = f"Back up the data of {', '.join(service.name for service in services)} nightly to: {', '.join(choices)}"
    proposal = next(iter(first.targets), LOCAL_FOLDER if first.has_one_node else NONE)
    question = findings.ask(BACKUP, text, proposal, is_required=False)
    question.unanswered = NONE
    if question.answer is None or question.answer == NONE:
        return
    if question.answer not in first.targets and not is_location(question.answer):
        raise bad_answer(question, f"give {', '.join(choices)}; a folder starts with /")
    target = target_name(question.answer, first.targets)
    for service in services:
        question.edits += _schedule(application, service, target)


def chosen_place(findings: Iterable[Finding]) -> str:
    """Return the target's name or the location that the user has given, or ""."""
    return next((finding.answer or "" for finding in findings if finding.key == BACKUP and finding.edits), "")


def target_name(place: str, targets: Mapping[str, str]) -> str:
    """Return the name of the target that has this name or location, or else a free one. `targets` has locations by name."""
    for name, location in targets.items():
        if place in (name, location):
            return name
    stem = "local" if place.startswith("/") else "offsite"
    names = (stem, *(f"{stem}{number}" for number in range(2, len(targets) + 2)))
    return next(name for name in names if name not in targets)


def _services_with_data(application: Application) -> list[Service]:
    """Return one service for each volume with data. A program comes before the proxy that only serves its files."""
    covered: set[str] = set()
    found = []
    for service in sorted(application.services.values(), key=lambda service: (service.is_proxy, not service.is_store)):
        if is_meant_to_finish(service):
            continue
        volumes = {mount.source or f"{service.name}:{mount.target}" for mount in _data_of(application, service)}
        is_database = service.is_store and not words(service.image.base).isdisjoint(DATABASE_SERVERS)
        if volumes - covered or (is_database and not service.mounts):  # its image has a volume, which is kept
            found.append(service)
        covered |= volumes
    return found


def _data_of(application: Application, service: Service) -> list[MountDocument]:
    mounts = []
    for mount in sharing.data_mounts(service):
        if mount.read_only or is_made_by_each_replica(joined(mount.target)):
            continue
        source = application.source_of(mount)
        is_from_git = source is not None and not application.repository.has_file(source)
        if mount_kind(mount) in VOLUMES or is_from_git or _is_database_on_host(application, service, mount):
            mounts.append(mount)
    return mounts


def _is_host_folder(application: Application, mount: MountDocument) -> bool:
    return mount_kind(mount) is MountKind.DATA_FOLDER and application.source_of(mount) is None


def _is_database_on_host(application: Application, service: Service, mount: MountDocument) -> bool:
    """Return True for the only host folders that are included. Any other may be a library of terabytes."""
    return _is_host_folder(application, mount) and sharing.has_database(application, service, mount)


def _schedule(application: Application, service: Service, target: str) -> list[Edit]:
    settings: dict[str, object] = {"to": target, "schedule": _SCHEDULE, "keep": _KEEP}
    on_host = [mount for mount in sharing.data_mounts(service) if _is_host_folder(application, mount)]
    if on_host:
        settings["folders"] = [mount.target for mount in on_host if _is_database_on_host(application, service, mount)]
    return [service_edit(service.name, "x-stackd.backup", settings, "every night, in UTC")]
