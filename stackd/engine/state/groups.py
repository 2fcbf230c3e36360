"""The services whose replicas are members of one replicated system, such as a database (design/070)."""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.persistent_volumes import writable_mounts
from stackd.engine.state.view import View
from stackd.spec.stack import ServiceMode

MEMBERS_LEVEL = 8
"""Cluster feature level from which members wait for each other."""


def is_guarded(view: View, service: Service) -> bool:
    """Return True if a service's file asks for the rules of members: it names a group, or has data for each slot."""
    if service.iteration or service.removing or view.cluster is None or view.cluster.feature_level < MEMBERS_LEVEL:
        return False
    if group_name(service):
        return True
    row = view.specs.get(service.spec) if service.settings.mode is ServiceMode.REPLICATED else None
    return row is not None and any(".Task.Slot" in mount.source for mount in writable_mounts(row.spec))


def group_name(service: Service) -> str:
    """Return the service's `x-stackd.update.group`. It applies from its submission, so it guards the release that adds it."""
    return (service.next or service).settings.update_group


def peers_of(view: View, service: Service) -> list[Service]:
    """Return the other services of a service's group, by name."""
    if not (group := group_name(service)):
        return []
    others = (one for one in view.services_of_stack(service.stack) if one.id != service.id and group_name(one) == group)
    return sorted((one for one in others if is_guarded(view, one)), key=lambda one: one.name)


def has_members(view: View, service: Service) -> bool:
    """Return True if a service is guarded, and isn't just one replica by itself."""
    is_several = service.settings.replicas > 1 or service.settings.mode is ServiceMode.GLOBAL
    return is_guarded(view, service) and (is_several or bool(peers_of(view, service)))
