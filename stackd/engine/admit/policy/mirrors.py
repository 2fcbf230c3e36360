"""Refuses the changes of services that no mirror could follow (design/mirrors).

A rollback is never refused. A mirror keeps its larger size then, and a task that it can't serve waits and says why.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator

from stackd.base.formatting import format_binary_size
from stackd.engine.admit.inputs import Applied, ApplyStacks, CreateService, DeployCommit, Input, SetSpec, Violation
from stackd.engine.admit.policy.environments import refuse
from stackd.engine.schedule.mirror_nodes import copies_in_use
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.draft import Draft
from stackd.engine.state.mirrors.groups import VolumeGroup, has_mirrors, volume_groups
from stackd.engine.state.mirrors.members import describe_mirror, named_volumes
from stackd.engine.state.model import Service
from stackd.engine.state.values.mirrors import MirrorPhase
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_arguments, node_argument
from stackd.engine.state.volumes.external_volumes import is_external
from stackd.spec.volumes.mirror_conflicts import MIRROR_CONFLICT, MIRROR_KEY, mirror_conflicts

_SPLIT = "volume.mirror.split"

Former = dict[str, Service | None]
"""The services that a command has redefined, by name, each with the version that was submitted before."""


def with_checked_mirrors(draft: Draft, given: Input, apply: Callable[[], Applied]) -> Applied:
    """Apply a command, then raise Refusal if a service that it has redefined can't have its mirror."""
    if not isinstance(given, ApplyStacks | DeployCommit | CreateService | SetSpec):
        return apply()
    savepoint = draft.savepoint()
    applied = apply()
    if not has_mirrors(draft):
        return applied
    former: Former = {}
    for before, after in draft.changes_since(savepoint):
        if isinstance(after, Service) and not after.removing:
            old = before.submitted if isinstance(before, Service) else None
            if old is None or (old.spec, old.settings) != (after.submitted.spec, after.submitted.settings):
                former[after.name] = old
    refuse(_violations(draft, former))
    return applied


def _violations(view: View, former: Former) -> Iterator[Violation]:
    groups = volume_groups(view, as_submitted=True)
    grouped = {service.name for group in groups for service in group.services}
    for service in view.services_with_mirror_key():
        if service.name in former.keys() - grouped and not service.removing and service.submitted.settings.mirror_bytes:
            yield from _conflicts(view, service.submitted, VolumeGroup())
    for group in groups:
        changed = [service for service in group.services if service.name in former]
        if not changed:
            continue
        for service in changed if group.mirrors else group.services:
            yield from _conflicts(view, service, group)
        yield from _smaller_size(group, changed, former)
        if newcomers := [service for service in changed if _brings_volumes(view, service, former[service.name])]:
            yield from _split_data(view, group, newcomers[0])


def _conflicts(view: View, service: Service, group: VolumeGroup) -> Iterator[Violation]:
    """Yield a service's own conflicts. It may borrow another stack's mirrored volume, which it must then call external."""
    external = {name for name in named_volumes(view, service) if is_external(view, service, name)} - set(group.volumes)
    for reason, remedy, _ in mirror_conflicts(spec_of(view, service.spec), service.settings, external):
        mirror = f"the mirror of {', '.join(group.volumes)}" if group.volumes else "a mirror"
        yield _violation(service, MIRROR_CONFLICT, f"{service.name} cannot use {mirror}: {reason}", remedy)


def _smaller_size(group: VolumeGroup, changed: list[Service], former: Former) -> Iterator[Violation]:
    for mirror in group.mirrors:
        if mirror.order.phase is MirrorPhase.CREATING or group.wanted_bytes >= mirror.order.size_bytes:
            continue
        size = format_binary_size(mirror.order.size_bytes)
        for service in changed:
            old = former[service.name]
            if service.settings.mirror_bytes not in (0, old.settings.mirror_bytes if old is not None else 0):
                wanted = format_binary_size(service.settings.mirror_bytes)
                message = f"{service.name} asks for {wanted}, but {describe_mirror(mirror)} has {size} and cannot shrink"
                hint = "keep the size, or end the mirror with `x-stackd.unmirrored` and then add a smaller one"
                yield _violation(service, "volume.mirror.smaller", message, hint)


def _brings_volumes(view: View, service: Service, old: Service | None) -> bool:
    """Return True if a change may tie volumes to a mirror. Any other must go through, even while these are apart."""
    if old is None or (service.settings.mirror_bytes and not old.settings.mirror_bytes):
        return True
    return not set(named_volumes(view, service)) <= set(named_volumes(view, old))


def _split_data(view: View, group: VolumeGroup, service: Service) -> Iterator[Violation]:
    if len(group.mirrors) > 1:
        first, second, *_ = sorted(map(describe_mirror, group.mirrors))
        message = f"{service.name} would join {first} and {second}, which cannot become one"
        yield _violation(service, _SPLIT, message, "end one of them first, with `x-stackd.unmirrored`")
        return
    listed = {name for mirror in group.mirrors for name in mirror.volumes}
    plain = [copy for name in group.volumes if name not in listed for copy in copies_in_use(view, name)]
    homes = [*(mirror.order.primary for mirror in group.mirrors), *(copy.node_id for copy in plain)]
    for copy in [copy for copy in plain if copy.node_id != homes[0]][:1]:
        home = node_argument(view, homes[0])
        message = f"cannot mirror the volumes of {service.name}: {copy.name} is on {copy.hostname}, and other data on {home}"
        hint = f"bring them together first: `stackd volume move {copy_arguments(view, copy)} --to {home}`"
        if any(other.name == copy.name and other.node_id == homes[0] for other in plain):
            hint = f"keep one copy, and give up the others: `stackd volume abandon {copy_arguments(view, copy)}`"
        yield _violation(service, _SPLIT, message, hint)


def _violation(service: Service, code: str, message: str, hint: str) -> Violation:
    path = f"services.{service.name.removeprefix(f'{service.stack}_')}"
    key = f"{path}.{MIRROR_KEY}" if service.settings.mirror_bytes else f"{path}.volumes"
    return Violation(code=code, message=message, hint=hint, stack=service.stack, key=key)
