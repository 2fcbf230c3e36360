"""Proposes whether two versions of a service may run at once, and which of its volumes they may share."""

from __future__ import annotations

import posixpath

from stackd.launch import written_files
from stackd.launch.application import Application, Service, words
from stackd.launch.findings import Findings, service_edit
from stackd.launch.repository import contains, joined
from stackd.spec.document import MountDocument
from stackd.spec.mount_targets import holds_database
from stackd.spec.shared_mounts import outline_container
from stackd.spec.stack import MountType

_SHAREABLE = written_files.UPLOAD_FOLDERS | {"assets", "certbot", "exports", "images", "log", "logs", "static", "staticfiles"}
_SCHEDULERS = frozenset({"beat", "cron", "crond", "supercronic", "supervisord"})


def settle_overlap(application: Application, service: Service, findings: Findings) -> None:
    """Decide how a service that takes requests is replaced. A volume of unknown content stays protected."""
    name = service.name
    update = service.document.deploy.update_config
    if update and update.order:
        return
    mounts = _data_mounts(service)
    if database := next((mount.target for mount in mounts if _has_database(application, service, mount)), None):
        text = f"{name} has a database in {database}, so it stops for each release, and stays down if that is broken"
        findings.note(f"{name}.database", text)
        return
    text = f"never run two versions of {name} at once, at the price of a pause in each release"
    edit = service_edit(name, "deploy.update_config.order", "stop-first", "the program must not run twice")
    if findings.propose(f"{name}.single", text, edit, default=bool(words(service.command) & _SCHEDULERS)):
        return
    listed = service.document.extension.shared
    for mount in mounts:
        target = joined(mount.target)
        if isinstance(listed, tuple) and target in listed:
            continue
        edit = service_edit(name, "x-stackd.volumes.shared", [target], "two versions may use these files at once")
        text = f"let two versions of {name} share {target}, so that the old one outlives a broken release"
        if not findings.propose(f"{name}.share:{target}", text, edit, default=_is_shareable(application, service, mount)):
            remedy = f"If it holds no database, list it in `x-stackd.volumes.shared: [{target}]`"
            text = f"{target} stays protected, so a broken release takes {name} down. {remedy}"
            findings.note(f"{name}.protected:{target}", text)


def _data_mounts(service: Service) -> list[MountDocument]:
    """Return the mounts that keep a service from starting first, including its image's volumes."""
    targets = {joined(mount.target) for mount in service.mounts}
    mounts = [MountDocument(type=MountType.VOLUME, target=path) for path in service.image.volumes if path not in targets]
    mounts += [mount for mount in service.mounts if mount.type == MountType.VOLUME]
    mounts += [mount for mount in service.mounts if mount.type == MountType.BIND and not mount.read_only]
    return mounts


def _has_database(application: Application, service: Service, mount: MountDocument) -> bool:
    target = joined(mount.target)
    if service.is_store or holds_database(outline_container(service.document), target):
        return True
    files = list(service.databases)
    if service.build:
        files += written_files.sqlite_files(application, service, service.build.context, service.image.workdir)
    if source := application.source_of(mount):
        files += written_files.sqlite_files(application, service, source, target)
    return any(contains(target, path) for path in files)


def _is_shareable(application: Application, service: Service, mount: MountDocument) -> bool:
    source = application.source_of(mount)
    if mount.read_only or (source and application.repository.has_file(source)):
        return True
    names = words(posixpath.basename(joined(mount.target)))
    if names & _SHAREABLE or words(mount.source) & {"caddy", "certbot"}:
        return True
    return names == {"storage"} and written_files.has_database_server(application)
