"""Checks that the services of a mirror can start on either of its nodes."""

from __future__ import annotations

import posixpath

from stackd.spec.compose.keys import effective_task
from stackd.spec.diagnostics.path_problems import PathProblems
from stackd.spec.document import StackDocument
from stackd.spec.stack import ServiceSpec, StackSpec
from stackd.spec.volumes.mirror_conflicts import MIRROR_CONFLICT, MIRROR_KEY, mirror_conflicts
from stackd.spec.volumes.mount_kinds import MountKind, mount_kind


def check_mirrors(stack: StackSpec, document: StackDocument, problems: PathProblems) -> None:
    for service, owner in _members(stack):
        subject = f"services.{service.name} cannot have a mirror"
        if service is not owner:
            subject = f"services.{service.name} shares a volume with {owner.name}, but cannot move with its mirror"
        mounts = {posixpath.normpath(mount.value.target): mount for mount in document.services[service.name].volumes}
        for reason, remedy, target in mirror_conflicts(effective_task(service), service.settings, stack.external_volumes):
            message = f"{subject}: {reason}"
            hint = f"{remedy}, or remove `mirror`"
            if target and (mount := mounts.get(posixpath.normpath(target))) is not None:
                problems.error_at(MIRROR_CONFLICT, message, mount, hint)
            else:
                problems.key_error(MIRROR_CONFLICT, message, f"services.{owner.name}.{MIRROR_KEY}", hint)


def _members(stack: StackSpec) -> list[tuple[ServiceSpec, ServiceSpec]]:
    """Return the services that would move with a mirror, each with a service that asks for it."""
    members = [(service, service) for service in stack.services if service.settings.mirror_bytes]
    for member, owner in members:  # the list grows
        known = {service.name for service, _ in members}
        sharers = (other for other in stack.services if other.name not in known and _volumes(other) & _volumes(member))
        members += [(sharer, owner) for sharer in sharers]
    return members


def _volumes(service: ServiceSpec) -> set[str]:
    return {mount.source for mount in effective_task(service).container.mounts if mount_kind(mount) is MountKind.LOCAL_VOLUME}
