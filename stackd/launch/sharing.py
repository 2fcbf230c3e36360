"""Proposes whether two versions of a service may run at once, and which of its volumes they may share."""

from __future__ import annotations

import posixpath
from collections.abc import Mapping, Sequence

from stackd.gitops.settings.file import load_settings
from stackd.launch import written_files
from stackd.launch.application import Application, Service, words
from stackd.launch.findings import NO, Edit, Finding, Findings, service_edit
from stackd.launch.repository import contains, joined
from stackd.spec.document import MountDocument
from stackd.spec.extension.defaults import PROPOSED_DEFAULTS, includes_defaults
from stackd.spec.stack import MountType, StackSpec, UpdateOrder
from stackd.spec.volumes.mount_kinds import HOST_PATHS, VOLUMES, mount_kind, writes_to
from stackd.spec.volumes.mount_targets import holds_database
from stackd.spec.volumes.shared_mounts import outline_container

_SHAREABLE = written_files.UPLOAD_FOLDERS | {"assets", "certbot", "exports", "images", "log", "logs", "static", "staticfiles"}
_SCHEDULERS = frozenset({"beat", "cron", "crond", "supercronic", "supervisord"})


def propose_defaults(application: Application, findings: Findings) -> None:
    """Propose the `defaults` line to a stack that lacks it. It is the key that lets two versions run at once."""
    repository = application.repository
    file = application.file
    settings, _ = load_settings(repository.tree.files(""))
    environment = application.loaded.around.named_environment
    configured = settings.for_environment(environment).rules_for(file.name, file.path).defaults
    if not configured and not application.is_deployed:
        configured = PROPOSED_DEFAULTS  # the new settings will have it
    lines = {service.document.extension.defaults or configured for service in application.services.values()}
    if all(includes_defaults(line, PROPOSED_DEFAULTS) for line in lines):
        return
    effect = "a new version starts beside the old one where that is safe, and a failed release returns"
    text = f"use the defaults of {PROPOSED_DEFAULTS}, which may restart each service once: {effect}"
    findings.propose("defaults", text, Edit(("x-stackd", "defaults"), PROPOSED_DEFAULTS, effect))


def review_overlap(stack: StackSpec, decided: Sequence[Finding], answers: Mapping[str, str]) -> list[Finding]:
    """Name the services that may run twice by the user's answers, and still stop first in the resulting stack."""
    findings = Findings(answers)
    declined = {finding.key.partition(":")[0] for finding in decided if finding.answer == NO}
    for service in stack.services:
        name = service.name
        may_overlap = f"{name}.single" in declined and declined.isdisjoint(("defaults", f"{name}.share"))
        if not may_overlap or service.settings.update.order is UpdateOrder.START_FIRST:
            continue
        cause = "two versions can't share a port on the host, a fixed address, a device or a `network_mode`"
        findings.note(f"{name}.pause", f"{name} still stops for each release, so a broken one costs requests: {cause}")
    return findings.items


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
    mounts += [mount for mount in service.mounts if mount_kind(mount) in VOLUMES]
    mounts += [mount for mount in service.mounts if writes_to(mount, HOST_PATHS)]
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
