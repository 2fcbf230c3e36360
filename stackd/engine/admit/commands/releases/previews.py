"""Checks and expires previews: temporary stacks that share no data, and are removed with their volumes (design/sources).

`deploy` calls the checks. The engine step calls `expire_previews` and `delete_discarded_volumes`. A timer ends a preview,
so that a lost "pull request closed" event leaves nothing behind. The previews of `pull_requests` have no timer, and end
with their source.

Removing the stack marks its volumes (`Volume.discarded`), and they are deleted once its last service is gone. Anonymous
volumes go with their service, since no other service would find them.

A node deletes volumes by name, and may have volumes that the cluster doesn't know. So a preview's volume names end with an
ID that is new for each preview. Shared volumes are refused instead of renamed, because a service that needs their data
would start empty without notice.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

from msgspec.structs import replace

from stackd.base.ids import SpecDigest
from stackd.base.time import DAY, SECOND, Duration, Instant, after
from stackd.engine.admit.commands.releases.removal import drop_stack
from stackd.engine.admit.inputs import DeployCommit, DeployRevision, Violation
from stackd.engine.admit.policy.environments import ServiceMount, mounts_of, refuse
from stackd.engine.admit.policy.held_access import HOST_INTERFACE_DRIVERS
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.dirty import PREVIEWS, Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service, Stack
from stackd.engine.state.model.manifest import StackManifest
from stackd.engine.state.routes.lookups import label_routing
from stackd.engine.state.sources.ownership import Claims, is_preview
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.status import Volume
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.values.environments import DeployEnvironment, Preview
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import persistent_volumes
from stackd.spec.names import is_named_after
from stackd.spec.stack import MountType
from stackd.spec.syntax.mounts import LOCAL_DRIVER

MAX_PREVIEW_TIME = Duration(90 * DAY)

_SHARED = "preview.shared"


def check_previews(view: View, given: DeployRevision) -> None:
    """Raise Refusal if a deployment would turn a stack into a preview or the reverse, or if a preview would share data."""
    _check_pull_request(view, given)
    environment = given.environment
    if environment is None:  # the command leaves previews as they are
        return
    if not environment.preview_id:
        _check_replaces_no_preview(view, given)
        return
    if not SECOND <= environment.preview_ns <= MAX_PREVIEW_TIME:
        raise Refusal("preview.time.bad", f"a preview must last between 1 second and {MAX_PREVIEW_TIME // DAY} days")
    for stack in given.stacks:
        present = view.stacks.get(stack.name)
        if present is not None and present.preview is None:
            message = f'cannot deploy a preview: stack "{stack.name}" exists and is not a preview'
            raise Refusal("preview.conflict", message, "give the preview its own name with -p")
    refuse(
        violation
        for stack in given.stacks
        for violation in _sharing_violations(view, stack, preview_id_of(view, stack.name, environment), environment.suffix)
    )


def _check_replaces_no_preview(view: View, given: DeployRevision) -> None:
    """Raise Refusal if an ordinary deployment would overwrite a preview without `--adopt`."""
    if given.adopt:
        return
    for stack in given.stacks:
        if _stored_preview(view, stack.name) is not None:
            how = f"`stackd sync {given.source} --adopt`" if given.source else "--adopt"
            hint = f"use --preview to update it, or {how} to make it an ordinary stack"
            raise Refusal("preview.conflict", f'stack "{stack.name}" is a preview, which is removed with its volumes', hint)


def _stored_preview(view: View, stack_name: str) -> Preview | None:
    stack = view.stacks.get(stack_name)
    return stack.preview if stack is not None else None


def _deploys_preview(given: DeployRevision) -> bool:
    return given.environment is not None and bool(given.environment.preview_id)


def _is_pull_request(view: View, source: str) -> bool:
    return origin_of_source(view, source) is not None


def _check_pull_request(view: View, given: DeployRevision) -> None:
    """Raise Refusal if a pull request was closed while its commit was prepared, or if it would take anything over."""
    if not _is_pull_request(view, given.source):
        # The only sources that deploy previews are those of pull requests, so this source has been removed meanwhile.
        if given.source and _deploys_preview(given):
            raise Refusal("source.not_found", f"cannot deploy the preview {given.source}: it has been removed")
        return
    for stack in given.stacks:
        present = view.stacks.get(stack.name)
        if present is not None and present.owner.source != given.source:
            message = f'cannot deploy the preview: stack "{stack.name}" exists, and is not this pull request\'s'
            raise Refusal("preview.conflict", message, "remove that stack, or open another pull request")
    if given.adopt and isinstance(given, DeployCommit):
        raise Refusal("preview.conflict", f"cannot adopt anything for {given.source}: it is a preview", "omit --adopt")


def check_preview_hosts(view: View, given: DeployRevision) -> None:
    """Raise Refusal if a newly deployed preview stack could receive HTTP requests that are meant for another stack. A longer
    path or a priority would be enough for that, so it can't have any route on the host name of an ordinary stack.
    """
    if not _deploys_preview(given):
        return
    claims = Claims(view, (service.submitted for service in view.services.values() if not service.removing))
    violations: list[Violation] = []
    for stack in given.stacks:
        for service in view.services_of_stack(stack.name):
            if not service.removing:
                violations += _host_violations(view, service.submitted, claims)
    refuse(dict.fromkeys(violations))


def _host_violations(view: View, service: Service, claims: Claims) -> Iterator[Violation]:
    """Yield a violation for each route of a preview's service whose host name another stack uses."""
    key = "x-stackd.route" if service.settings.routes else "deploy.labels"
    for route in service.settings.routes or label_routing(view, service).routes:
        for claim in claims.on_host(route.host):
            if claim.stack == service.stack or claim.route.host != route.host:
                continue
            # Two previews may share a host name, but not a path.
            if claim.route.path != route.path and is_preview(view, claim.stack):
                continue
            yield Violation(
                code=_SHARED,
                message=f"{service.name} is a preview, and cannot share the host {route.host} with {claim.service}",
                hint="give the service its own host name in the preview's overlay file, with `!override`",
                stack=service.stack,
                key=f"services.{service.name.removeprefix(f'{service.stack}_')}.{key}",
            )
            break


def preview_id_of(view: View, stack: str, environment: DeployEnvironment) -> str:
    """Return the ID at the end of a preview's volume names. It stays the same for as long as the preview exists."""
    preview = _stored_preview(view, stack)
    if preview is None:
        return environment.preview_id
    return preview.id


def preview_after(draft: Draft, given: DeployRevision, stack: StackManifest, present: Stack | None) -> Preview | None:
    """Return a stack's preview record after a deployment, and set the preview's expiry timer. A rollback leaves the record
    unchanged.
    """
    before = present.preview if present is not None else None
    environment = given.environment
    if environment is None:
        return before
    if not environment.preview_id:
        return None
    volumes = _volumes_of(draft, (service.spec for service in stack.services))
    if before is not None:  # volumes that only an earlier version mounted must be deleted too
        volumes.update(before.volumes)
    expires_at = Instant(0)
    if not _is_pull_request(draft, stack.owner.source):
        expires_at = after(draft.now, environment.preview_ns)
        draft.wake(expires_at, PREVIEWS)
        message = f"the preview expires in {environment.preview_ns // SECOND} s"
        draft.event("stack.preview", stack.name, message, stack=stack.name, principal=given.principal)
    return Preview(id=preview_id_of(draft, stack.name, environment), expires_at=expires_at, volumes=tuple(sorted(volumes)))


def expire_previews(draft: Draft, dirty: Dirty) -> None:
    """Remove the preview stacks that have expired, and set the expiry timer for the others."""
    for stack in list(draft.stacks.values()):
        if stack.preview is None or _is_pull_request(draft, stack.owner.source):
            continue
        if stack.preview.expires_at > draft.now:
            draft.wake(stack.preview.expires_at, PREVIEWS)
        elif draft.full:  # continue in the next Raft log entry
            draft.more[PREVIEWS] = None
        else:
            drop_stack(draft, dirty, stack, "the preview has expired", SYSTEM)


def delete_discarded_volumes(draft: Draft) -> None:
    """Delete the volumes of removed previews once no service mounts them."""
    copies = [copy for copy in draft.volumes.values() if copy.discarded and not copy.removing]
    if not copies:
        return
    # A volume that is `mounted` but not `needed` is used only by services that are being removed, and is deleted after them.
    mounted: set[str] = set()
    needed: set[str] = set()
    for service in draft.services.values():
        volumes = _volumes_of(draft, {service.spec, service.submitted.spec})
        mounted |= volumes
        if not service.removing:
            needed |= volumes
    stopping = {service.name for service in draft.removed_services()}
    for copy in copies:
        if copy.name in needed:  # another stack uses the volume, which becomes an ordinary volume
            if copy.identity is not None:
                copy = replace(copy, identity=replace(copy.identity, is_scratch=False))
            draft.put(replace(copy, discarded=False))
            continue
        if copy.name in mounted:
            continue
        if any(holder.service in stopping for holder in copy.holders):
            continue
        if copy.node_id in draft.nodes:
            draft.put(replace(copy, holders=(), removing=True))
        else:  # no node is left to delete the files
            draft.delete(Volume, copy.key)
        draft.event("volume.removed", copy.name, f"volume of a removed preview deleted on {copy.hostname}")


def _volumes_of(view: View, specs: Iterable[SpecDigest]) -> set[str]:
    stored_specs = filter(None, map(view.specs.get, specs))
    return {name for stored in stored_specs for name in persistent_volumes(stored.spec)}


def _sharing_violations(view: View, stack: StackManifest, preview_id: str, suffix: str) -> Iterator[Violation]:
    """Yield a violation for each mount, address, network, config or secret that a preview would share with other stacks."""
    preview = _stored_preview(view, stack.name)
    own_volumes = preview.volumes if preview is not None else ()
    for service_mount in mounts_of(view, stack):
        if (violation := _mount_violation(view, service_mount, preview_id, own_volumes)) is not None:
            yield violation
    yield from _address_violations(view, stack)
    for kind, objects in (("network", stack.networks), ("config", stack.configs), ("secret", stack.secrets)):
        for definition in objects:
            name = definition.name
            if is_named_after(stack.name, name) or (suffix and name.endswith(suffix)):
                continue
            message = f'the preview {stack.name} would own the {kind} "{name}", whose name is the same in every stack copy'
            hint = "remove the `name:` key in the preview's overlay file"
            if not _is_pull_request(view, stack.owner.source):
                hint += ", or mark the object `external`"
            yield Violation(code=_SHARED, message=message, hint=hint, stack=stack.name, key=f"{kind}s")


def _address_violations(view: View, stack: StackManifest) -> Iterator[Violation]:
    """Yield a violation for each fixed IP address of a preview stack on a shared network, where the original stack uses the
    same address.
    """
    private = {network.name for network in stack.networks if network.driver not in HOST_INTERFACE_DRIVERS}
    for service in stack.services:
        stored = view.specs.get(service.spec)
        if stored is None:
            continue
        for attachment in stored.spec.networks:
            if attachment.addresses and attachment.network not in private:
                what = f"the fixed address {attachment.addresses[0]} on the shared network {attachment.network}"
                yield Violation(
                    code=_SHARED,
                    message=f"{stack.name}_{service.name} is a preview, and cannot have {what}",
                    hint="replace the service's `networks` in the preview's overlay file, with `!override`",
                    stack=stack.name,
                    key=f"services.{service.name}.networks",
                )


def _mount_violation(
    view: View, service_mount: ServiceMount, preview_id: str, own_volumes: tuple[str, ...]
) -> Violation | None:
    """Return a violation if a mount writes to the host, or uses a volume that doesn't belong to the preview alone."""
    mount = service_mount.mount
    if mount.type is MountType.BIND and not mount.read_only:
        hint = "mount the path read-only, or replace it with a volume in the preview's overlay file"
        return service_mount.violation(_SHARED, f"is a preview, and cannot write to {mount.source} on the host", hint)
    if mount.type not in (MountType.VOLUME, MountType.CLUSTER) or not mount.source:
        return None
    hint = "in the preview's overlay file, use a volume that has no `name:`, `external` or driver options"
    is_plain = mount.type is MountType.VOLUME and mount.driver in ("", LOCAL_DRIVER) and not mount.driver_options
    has_preview_name = mount.source.startswith(f"{service_mount.stack}_") and mount.source.endswith(f"-{preview_id}")
    is_private = is_plain and has_preview_name and "{{" not in mount.source
    if not is_private:
        return service_mount.violation(_SHARED, f'is a preview, and cannot use the shared volume "{mount.source}"', hint)
    if mount.source not in own_volumes and view.copies_of(mount.source):
        return service_mount.violation(
            _SHARED, f'is a preview, and cannot use the existing volume "{mount.source}"', "apply it again"
        )
    return None
