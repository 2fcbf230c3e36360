"""Finds a stack's changes by hand, and the reason why its source must not undo them unasked (design/sources). No I/O.

A stack heals as a whole or not at all, because changes that were made together may depend on each other.
"""

from __future__ import annotations

import hashlib
from typing import NamedTuple

from stackd.base.formatting import format_time
from stackd.base.records import encode
from stackd.engine.outcome.causes import current_rollback
from stackd.engine.slots.rollout_state import current_rollout
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.data_guard import find_new_owners, later_images, returning_service
from stackd.engine.slots.volumes.undone_changes import gives_up_data
from stackd.engine.state.dirty import JOB_MODES
from stackd.engine.state.model import Service
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.releases.definitions import has_definition
from stackd.engine.state.releases.history import current_release
from stackd.engine.state.releases.holds import hold_of, pauses_as_a_whole
from stackd.engine.state.values import PAUSED, RevisionState
from stackd.engine.state.values.healing import HealingPlan
from stackd.engine.state.view import View
from stackd.engine.state.volumes.outside_data import containers_with_data
from stackd.engine.state.volumes.service_data import ServiceData


class Difference(NamedTuple):
    """A service that was changed by hand. `present` is None if it was removed, and `wanted` if it was added."""

    name: str
    present: Service | None
    wanted: ServiceManifest | None


def find_differences(view: View, stack: StackManifest) -> list[Difference]:
    """Return the services in which a deployed stack differs. A change that its author has taken back doesn't count."""
    unmatched = {service.name: service for service in _services(view, stack.name)}
    differences = []
    for wanted in stack.services:
        name = view.full_service_name(stack.name, wanted.name)
        present = unmatched.pop(name, None)
        if present is None or (present.override and not has_definition(view, present, wanted)):
            differences.append(Difference(name, present, wanted))
    differences += (Difference(name, present, None) for name, present in unmatched.items())
    return sorted(differences, key=lambda difference: difference.name)


def drift_digest(view: View, stack: StackManifest) -> str:
    """Return a digest that changes with each change to a stack's services, and when its source is resumed."""
    versions = sorted((service.id, service.submitted.spec_version) for service in _services(view, stack.name))
    source = view.sources.get(stack.owner.source)
    resumed_at = source.resumed_at if source is not None else 0
    return hashlib.sha256(encode((versions, resumed_at))).hexdigest()[:16]


def describe_plan(plan: HealingPlan) -> str:
    """Say when the changes are undone, or why they aren't."""
    if plan.obstacle:
        return f"self_heal leaves them, because {plan.obstacle}"
    if plan.opens:
        return f"self_heal undoes them at {format_time(plan.opens)}, when a deployment window opens"
    return f"self_heal undoes them at {format_time(plan.due)}"


def find_obstacle(view: View, stack: StackManifest) -> str:
    """Return why only a person may undo the changes by hand in a deployed stack, or ""."""
    if obstacle := _intervention(view, stack):
        return obstacle
    for difference in find_differences(view, stack):
        if obstacle := _rescue(view, stack.name, difference) or _risk(view, stack.name, difference):
            return obstacle
    return ""


def _services(view: View, stack: str) -> list[Service]:
    return [service for service in view.services_of_stack(stack) if not service.removing]


def _intervention(view: View, stack: StackManifest) -> str:
    """Return the rollback, unfinished release, stop or pause during which a change by hand may be what keeps the stack up."""
    source = view.sources.get(stack.owner.source)
    if source is not None and (pauses_as_a_whole(source) or hold_of(view, source, stack.name)):
        return "the stack was rolled back"
    release = current_release(view, stack.name)
    if release is not None and release.state is RevisionState.ROLLING:
        return "the stack's release is still being deployed"
    if release is None or not release.has_worked:
        return "the stack's release has not converged"
    row = view.stacks.get(stack.name)
    if row is not None and row.stop is not None:
        return "the stack is stopped"
    for service in _services(view, stack.name):
        if service.stop is not None:
            return f"{service.name} is stopped"
        rollout = current_rollout(view, service)
        if rollout is not None and rollout.state in PAUSED and not rollout.cause:  # a pause by a user has no cause
            return f"the update of {service.name} is paused"
    return ""


def _rescue(view: View, stack: str, difference: Difference) -> str:
    """Return a reason if the change is a user's rollback or repair."""
    rollback = current_rollback(view, difference.present) if difference.present is not None else None
    if rollback is not None and not rollback.cause:
        return f"{difference.name} was rolled back"
    row = view.stacks.get(stack)
    if row is not None and difference.name in row.rescued:
        return f"{difference.name} was rolled back, or was failing before the change"
    return ""


def _risk(view: View, stack: str, difference: Difference) -> str:
    """Return what undoing a change would do to data, or that it needs a job to run."""
    name, present, wanted = difference
    if wanted is not None and wanted.settings.mode in JOB_MODES and wanted.settings.run is None:
        return f"the job {name} would have to run"
    if present is not None and _loses_replica_with_data(view, present, wanted):
        return f"a replica of {name} that has data would be removed or moved"
    if wanted is None:
        return ""
    spec = spec_of(view, wanted.spec)
    if present is not None:
        if gives_up_data(view, present, spec, wanted.settings):
            return f"{name} would lose the data in its container"
        now, then = (ServiceData.of(view, present, version).stored for version in (spec_of(view, present.spec), spec))
        if {data.mount for data in now} != {data.mount for data in then}:
            return f"a data mount of {name} would change"
    service = returning_service(view, stack, wanted)
    if later_images(view, service, spec) or find_new_owners(view, service, spec):
        return f"{name} would start on data that a later version has opened"
    return ""


def _loses_replica_with_data(view: View, present: Service, wanted: ServiceManifest | None) -> bool:
    spec = spec_of(view, present.spec)
    if not ServiceData.of(view, present, spec).stored and not containers_with_data(view, present):
        return False
    if wanted is None or wanted.settings.mode is not present.settings.mode:
        return True
    return wanted.settings.replicas < present.settings.replicas or spec_of(view, wanted.spec).placement != spec.placement
