"""Tells a plan's reader when `volumes.shared` would let a release start first (design/volumes). Pure."""

from __future__ import annotations

from stackd.engine.state.model import Service
from stackd.engine.state.routes.lookups import routers_of
from stackd.engine.state.services.outline import outline_of
from stackd.engine.state.view import View
from stackd.manager.views.releases.failure_advice import sharing_setting
from stackd.spec.routing.tiers import is_known_worker


def suggest_shared_mounts(view: View, service: Service) -> str:
    """Say which mounts keep an application from starting first, or return "" if listing them is useless or unsafe."""
    setting = sharing_setting(view, service)
    if not setting:
        return ""
    if not routers_of(view, service) and (is_known_worker(outline_of(view, service)) or not _is_behind_route(view, service)):
        return ""
    return f"if two versions can use its files at once, like uploads and unlike a database, {setting} lets it start first"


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
