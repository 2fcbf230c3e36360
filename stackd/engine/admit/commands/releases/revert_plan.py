"""The stacks that a revert changes, and its limits if only their services ask for it (`on_failure: revert-unless-data`)."""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import NamedTuple

from stackd.engine.admit.inputs import Mixture
from stackd.engine.admit.refusal import Refusal
from stackd.engine.outcome.revert_extent import Extent, revert_extent
from stackd.engine.outcome.revision_results import failures_of
from stackd.engine.outcome.staying_services import find_bystanders, find_staying, has_opened_data, keep_staying
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.model.manifest import StackManifest, mix_stacks
from stackd.engine.state.model.outcomes import CauseKind
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.view import View

UNRELATED = "revision.unrelated"
"""Code of the refusal of a revert that would repair nothing, whichever earlier versions it chose."""


class RevertPlan(NamedTuple):
    """The definition that each stack gets, by the release that this restores, and the stacks to remove."""

    targets: dict[Release, StackManifest]
    prune: tuple[str, ...] = ()
    mixtures: tuple[Mixture, ...] = ()


def limit_to_returning(view: View, failed: Revision, plan: RevertPlan, blamed: Sequence[Service]) -> RevertPlan:
    """Leave out of a revert the stacks that don't ask for it, and the services that must stay. New stacks stay too.

    Raises Refusal if the rest would repair none of the failures of the `blamed` services.
    """
    targets: dict[Release, StackManifest] = {}
    mixtures = []
    is_whole = revert_extent(view, failed, failed.changed or ()) is Extent.WHOLE
    waiting = (service for service, cause in failures_of(view, failed) if cause.kind is CauseKind.DEPENDENCY)
    broken = {service.name for service in (*blamed, *waiting)}
    for release, target in plan.targets.items():
        present = current_manifest(view, target.name)
        if present is None:
            if is_whole and target.returns_on_failure and not plan.prune:  # a new stack may be this one under another name
                targets[release] = target
            continue
        if not present.returns_on_failure:
            continue
        staying = find_staying(view, present, target)
        if not is_whole:
            keys = {wanted.name for wanted in present.services if f"{present.name}_{wanted.name}" in broken}
            staying |= find_bystanders(view, present, target, keys)
        if any(_cannot_return(view, service, present, target, staying) for service in blamed if service.stack == target.name):
            continue
        mixed = keep_staying(view, present, target, staying)
        if set(mixed.services) == set(present.services):
            continue
        if not is_whole:  # the configs and secrets stay too, which other stacks may use
            mixed = mix_stacks(present, target, mixed.services)
        targets[release] = mixed
        if staying:
            mixtures.append(Mixture(origin=target, stayed=tuple(sorted(staying))))
    reverted = {stack.name for stack in targets.values()}
    if not targets or not any(_is_repaired(failed, service, reverted) for service in blamed):
        raise Refusal(UNRELATED, "the service that has failed stays on its new version, for its data or its settings")
    return RevertPlan(targets, (), tuple(mixtures))


def _cannot_return(view: View, service: Service, present: StackManifest, target: StackManifest, staying: Set[str]) -> bool:
    """Return True if the failure of a service rules out the revert of its stack."""
    key = service.name.removeprefix(f"{service.stack}_")
    if key in staying:
        return True
    if any(wanted.name == key and not wanted.settings.returns_with_release for wanted in present.services):
        return True
    old = next((old for old in target.services if old.name == key), None)
    return service.is_deployed_job and has_opened_data(view, service, old)


def _is_repaired(failed: Revision, service: Service, reverted: Set[str]) -> bool:
    """Return True if a failed service returns with its stack, or gets back the config or secret of a stack that does."""
    if service.stack in (failed.changed or ()):
        return service.stack in reverted
    return service.settings.returns_with_release
