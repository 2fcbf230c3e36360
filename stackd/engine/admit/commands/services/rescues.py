"""Records the changes by hand that take a service away from a bad release, so that `self_heal` never undoes them.

Later changes and restarts erase every other trace of why the service left its definition.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.slots.health import DEGRADED, FAILED, crash_loop_condition, service_health
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Service
from stackd.engine.state.model.manifest import ServiceManifest
from stackd.engine.state.releases.definitions import has_definition, has_program
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.view import View
from stackd.engine.update.versions import has_worked


def record_rescue(draft: Draft, name: str, *, is_rollback: bool = False) -> None:
    """Mark a source's service that is about to leave its release by a rollback, or while it fails."""
    service = draft.service_named(name)
    stack = draft.stacks.get(service.stack) if service is not None else None
    if service is None or stack is None or not stack.owner.source:
        return
    release = _definition_in_release(draft, service)
    if release is None:
        return
    is_rolled_back = is_rollback and has_definition(draft, service, release)
    if is_rolled_back or (_is_failing(draft, service) and not _was_broken_by_hand(draft, service, release)):
        draft.put(replace(stack, rescued=tuple(sorted({*stack.rescued, service.name}))))


def _definition_in_release(view: View, service: Service) -> ServiceManifest | None:
    manifest = current_manifest(view, service.stack)
    if manifest is None:
        return None
    own = (wanted for wanted in manifest.services if view.full_service_name(service.stack, wanted.name) == service.name)
    return next(own, None)


def _was_broken_by_hand(view: View, service: Service, release: ServiceManifest) -> bool:
    """Return True if a service has a program that isn't its release's, and has never worked. Healing is its repair."""
    if has_program(view, service, service.spec, release):
        return False
    return not (outcome_of(view, service).has_converged or has_worked(view, service))


def _is_failing(view: View, service: Service) -> bool:
    return service_health(view, service).health in (DEGRADED, FAILED) or crash_loop_condition(view, service) is not None
