"""A config or secret gets another content, and the services that use it follow with a rolling update of their own.

A service names the content that it runs with, so nothing changes below a running task. What the services' files say stays true.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Mapping

import msgspec

from stackd.base.ids import BlobDigest, SpecDigest
from stackd.engine.admit.inputs import Applied, UpdateFile
from stackd.engine.admit.objects import check_file, find
from stackd.engine.admit.refusal import Refusal
from stackd.engine.admit.services import change_service, existing_spec
from stackd.engine.state.dirty import JOBS, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Network, SpecRow
from stackd.engine.state.values import Principal
from stackd.spec.digest import spec_digest
from stackd.spec.stack import ExternalKind, FileRef, TaskSpec


def update_file(draft: Draft, dirty: Dirty, given: UpdateFile) -> Applied:
    """Give a config or secret that was made by hand another content."""
    present = find(draft, given.kind, given.file.name)
    if present is None or isinstance(present, Network):
        raise Refusal(
            "object.unknown", f'no {given.kind} named "{given.file.name}"', f"`stackd {given.kind} create` makes a new one"
        )
    if present.stack:
        raise Refusal(
            "deploy.object.owned",
            f'{given.kind} "{present.name}" belongs to stack "{present.stack}"',
            "change its file, and deploy the stack",
        )
    check_file(draft, given.kind, given.file)
    if present.digest == given.file.digest:
        return Applied(changed=False, version=present.version)
    draft.put(msgspec.structs.replace(present, digest=given.file.digest, version=draft.next_version, updated_at=draft.now))
    draft.event(f"{given.kind}.changed", present.name, "has another content", principal=given.principal)
    follow_contents(draft, dirty, [(given.kind, present.name)], given.principal)
    dirty.garbage = True
    return Applied(changed=True, version=draft.next_version)


def follow_contents(
    draft: Draft,
    dirty: Dirty,
    renewed: Iterable[tuple[ExternalKind, str]],
    principal: Principal,
    but: Container[str] = (),
) -> None:
    """Have all services that use one of these configs and secrets run with the content that it has now, `but` those of some
    stacks. A job would run once more for it, so that has to wait for its next deployment."""
    contents = {(kind, name): _digest_of(draft, kind, name) for kind, name in renewed}
    for service in list(draft.services.values()) if contents else ():
        if service.removing or service.settings.mode in JOBS or service.stack in but:
            continue
        if (version := service.next) is not None:
            later = msgspec.structs.replace(version, spec=_renewed_spec(draft, version.spec, contents))
            if later != version:
                service = msgspec.structs.replace(service, next=later)
                draft.put(service)
        digest = _renewed_spec(draft, service.spec, contents)
        if digest != service.spec:
            change_service(draft, dirty, service, digest, service.settings, principal=principal)


def _renewed_spec(draft: Draft, digest: SpecDigest, contents: Mapping[tuple[ExternalKind, str], BlobDigest]) -> SpecDigest:
    """The spec with these contents, stored if it is new; the same one if it has them already."""
    spec = existing_spec(draft, digest)
    changed = _with_contents(spec, contents)
    if changed is spec:
        return digest
    digest = spec_digest(changed)
    if digest not in draft.specs:
        draft.put(SpecRow(digest=digest, spec=changed, staged_at=draft.now))
    return digest


def _digest_of(draft: Draft, kind: ExternalKind, name: str) -> BlobDigest:
    found = find(draft, kind, name)
    assert found is not None
    assert not isinstance(found, Network)
    return found.digest


def _with_contents(spec: TaskSpec, contents: Mapping[tuple[ExternalKind, str], BlobDigest]) -> TaskSpec:
    """`spec` itself, if it has these contents already."""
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
