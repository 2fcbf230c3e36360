"""Content updates of configs and secrets, which trigger a rolling update of each service that uses them.

A task spec references content by digest, so the content never changes under a running task. The services still match their
stack files afterwards.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping

import msgspec

from stackd.base.ids import BlobDigest, SpecDigest
from stackd.engine.admit.commands.services.objects import check_file
from stackd.engine.admit.commands.services.updates import change_service, existing_spec
from stackd.engine.admit.inputs import Applied, UpdateFile
from stackd.engine.admit.references import find_object
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.dirty import JOB_MODES, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Network, Service, SpecRow
from stackd.engine.state.values import Principal
from stackd.spec.stack import ExternalKind, FileRef, TaskSpec
from stackd.spec.stack.digest import spec_digest


def update_file(draft: Draft, dirty: Dirty, given: UpdateFile) -> Applied:
    """Replace the content of a manually created config or secret."""
    present = find_object(draft, given.kind, given.file.name)
    if present is None or isinstance(present, Network):
        raise Refusal(
            "object.unknown",
            f'no {given.kind} named "{given.file.name}"',
            f"run `stackd {given.kind} create {given.file.name} FILE` to create it",
        )
    if present.stack:
        raise Refusal(
            "deploy.object.owned",
            f'{given.kind} "{present.name}" belongs to stack "{present.stack}"',
            "edit the config's or secret's file and redeploy the stack",
        )
    check_file(draft, given.kind, given.file)
    if present.digest == given.file.digest:
        return Applied(changed=False, version=present.version)
    draft.put(msgspec.structs.replace(present, digest=given.file.digest, version=draft.next_version, updated_at=draft.now))
    draft.event(f"{given.kind}.changed", present.name, "content updated", principal=given.principal)
    update_content_users(draft, dirty, [(given.kind, present.name)], given.principal)
    dirty.garbage = True
    return Applied(changed=True, version=draft.next_version)


def update_content_users(
    draft: Draft,
    dirty: Dirty,
    renewed: Iterable[tuple[ExternalKind, str]],
    principal: Principal,
    but: Container[str] = (),
) -> None:
    """Update all services that use the `renewed` configs and secrets to the current content, except in the stacks in `but`."""
    contents = {(kind, name): _digest_of(draft, kind, name) for kind, name in renewed}
    for service in list(draft.services.values()) if contents else ():
        if not follows_contents(service) or service.stack in but:
            continue
        if (version := service.next) is not None:
            later = msgspec.structs.replace(version, spec=_renewed_spec(draft, version.spec, contents))
            if later != version:
                service = msgspec.structs.replace(service, next=later)
                draft.put(service)
        digest = _renewed_spec(draft, service.spec, contents)
        if digest != service.spec:
            change_service(draft, dirty, service, digest, service.settings, principal=principal)


def follows_contents(service: Service) -> bool:
    """Return True if new content updates a service. A job that a new spec would run again waits for its next deployment."""
    would_run = service.settings.mode in JOB_MODES and not service.is_triggered
    return not (service.removing or would_run or service.one_off is not None)


def _renewed_spec(draft: Draft, digest: SpecDigest, contents: Mapping[tuple[ExternalKind, str], BlobDigest]) -> SpecDigest:
    """Return the digest of a copy of a task spec that uses the given config and secret contents, and store the copy if it is
    new.
    """
    spec = existing_spec(draft, digest)
    changed = with_new_contents(spec, contents)
    if changed is spec:
        return digest
    digest = spec_digest(changed)
    if digest not in draft.specs:
        draft.put(SpecRow(digest=digest, spec=changed, staged_at=draft.now))
    return digest


def _digest_of(draft: Draft, kind: ExternalKind, name: str) -> BlobDigest:
    found = find_object(draft, kind, name)
    assert found is not None
    assert not isinstance(found, Network)
    return found.digest


def with_new_contents(spec: TaskSpec, contents: Mapping[tuple[ExternalKind, str], BlobDigest]) -> TaskSpec:
    """Return the spec with the given config and secret contents, or the same object if nothing changes."""
    container = spec.container
    configs = _renewed(container.configs, ExternalKind.CONFIG, contents)
    secrets = _renewed(container.secrets, ExternalKind.SECRET, contents)
    if configs == container.configs and secrets == container.secrets:
        return spec
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(container, configs=configs, secrets=secrets))


def _renewed(
    refs: tuple[FileRef, ...], kind: ExternalKind, contents: Mapping[tuple[ExternalKind, str], BlobDigest]
) -> tuple[FileRef, ...]:
    if not any((kind, ref.source) in contents for ref in refs):
        return refs
    return tuple(msgspec.structs.replace(ref, digest=contents.get((kind, ref.source), ref.digest)) for ref in refs)
