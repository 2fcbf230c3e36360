"""Records the changes by hand that take a service away from a bad release, so that `self_heal` never undoes them.

Later changes and restarts erase every other trace of why the service left its definition.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.slots.health import DEGRADED, FAILED, crash_loop_condition, service_health
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.releases.definitions import has_definition
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.view import View


def record_rescue(draft: Draft, name: str, *, is_rollback: bool = False) -> None:
    """Mark a source's service that is about to leave its release by a rollback, or while it fails."""
    service = draft.service_named(name)
    stack = draft.stacks.get(service.stack) if service is not None else None
    if service is None or stack is None or not stack.owner.source:
        return
    if _has_release(draft, service) and (is_rollback or _is_failing(draft, service)):
        draft.put(replace(stack, rescued=tuple(sorted({*stack.rescued, service.name}))))


def _has_release(view: View, service: Service) -> bool:
    manifest = current_manifest(view, service.stack)
    if manifest is None:
        return False
    own = (wanted for wanted in manifest.services if view.full_service_name(service.stack, wanted.name) == service.name)
    return any(has_definition(view, service, wanted) for wanted in own)


def _is_failing(view: View, service: Service) -> bool:
    return service_health(view, service).health in (DEGRADED, FAILED) or crash_loop_condition(view, service) is not None
