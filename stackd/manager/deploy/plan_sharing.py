"""Tells a plan's reader when `volumes.shared` would let a release start first (design/068). Pure."""

from __future__ import annotations

from stackd.engine.slots.slots import spec_of
from stackd.engine.state.exclusive_data import exclusive_data, exclusive_volume_targets
from stackd.engine.state.model import Service
from stackd.engine.state.routes import routers_of
from stackd.engine.state.view import View
from stackd.spec.document import ServiceDocument
from stackd.spec.mount_targets import holds_database
from stackd.spec.stack import TaskSpec
from stackd.spec.tiers import is_known_store, is_known_worker


def suggest_shared_mounts(view: View, service: Service) -> str:
    """Say which mounts keep an application from starting first, or return "" if listing them is useless or unsafe."""
    settings = service.settings
    spec = spec_of(view, service.spec)
    if settings.on_failure is None or spec.fence:  # only `defaults: "1.3"` acts on the list by itself
        return ""
    targets = sorted({*exclusive_data(view, service, spec), *exclusive_volume_targets(settings, spec)})
    if not targets or any(holds_database(spec.container, target) for target in targets):
        return ""
    outline = _outline(service, spec)
    if is_known_store(outline):
        return ""
    if not routers_of(view, service) and (is_known_worker(outline) or not _is_behind_route(view, service)):
        return ""
    setting = f"`x-stackd.volumes.shared: [{', '.join(targets)}]`"
    return f"if two versions can use its files at once, like uploads and unlike a database, {setting} lets it start first"


def _outline(service: Service, spec: TaskSpec) -> ServiceDocument:
    """Return the parts of a service's file by which the `defaults` line recognizes its kind."""
    container = spec.container
    return ServiceDocument(
        name=service.name.removeprefix(f"{service.stack}_"),
        path="",
        image=container.image,
        entrypoint=container.entrypoint or (),
        command=container.command or (),
    )


def _is_behind_route(view: View, service: Service) -> bool:
    """Return True if a routed service depends on this one, directly or not."""
    seen = {service.id}
    left = [service]
    while left:
        for dependent in view.dependents_of(left.pop()):
            if routers_of(view, dependent):
                return True
            if dependent.id not in seen:
                seen.add(dependent.id)
                left.append(dependent)
    return False
