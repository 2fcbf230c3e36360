"""Limits an automatic revert for the sake of data. `revert` calls these functions with its full plan.

With `on_failure: revert-unless-data`, old code must not start on data that newer code may have changed, so a service whose new
version has opened its data *stays* on the failed release. The other services *return*. The result is a mixture of versions
that has never run. So if only a background worker has failed while the new release serves visitors, the new release is the
safer choice, and only the broken services return (`outcome.revert_extent`).
"""

from __future__ import annotations

from collections.abc import Sequence, Set
from typing import NamedTuple

from stackd.engine.admit.inputs import Mixture
from stackd.engine.admit.refusal import Refusal
from stackd.engine.outcome.revert_extent import Extent, revert_extent
from stackd.engine.outcome.revision_results import failures_of
from stackd.engine.outcome.staying_services import (
    find_bystanders,
    find_staying,
    find_superseded,
    has_opened_data,
    keep_staying,
    missing_dependencies,
)
from stackd.engine.slots.slots import spec_of
from stackd.engine.slots.volumes.data_guard import find_new_owners, returning_service
from stackd.engine.state.dirty import JOB_MODES
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest, mix_stacks
from stackd.engine.state.model.outcomes import CauseKind
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.definitions import has_program
from stackd.engine.state.releases.history import current_manifest
from stackd.engine.state.view import View

UNRELATED = "revision.unrelated"
"""Code of the refusal of a revert that would repair nothing, whichever earlier versions it chose."""


class RevertPlan(NamedTuple):
    """The changes that a revert makes.

    - `targets`: the manifest that each stack gets, by the release that the manifest restores.
    - `prune`: the stacks to remove.
    - `mixtures`: an entry for each stack in which some services stay on the failed release.
    """

    targets: dict[Release, StackManifest]
    prune: tuple[str, ...] = ()
    mixtures: tuple[Mixture, ...] = ()


def limit_to_returning(view: View, failed: Revision, plan: RevertPlan, blamed: Sequence[Service]) -> RevertPlan:
    """Leave out of a revert the stacks that don't ask for it, and the services that must stay. New stacks stay too.

    Suppose that a release changes `web`, `worker` and `db`, and that the new `db` has opened its data:

    - If `web` fails, the revert is *whole*: `web` and `worker` return, and only `db` stays.
    - If `worker` fails while the new `web` serves visitors, only `worker` returns. `web` stays as a *bystander*.
    - If `db` fails, the stack isn't reverted, because the failed service itself must stay.

    Raises Refusal if the rest would repair none of the failures of the `blamed` services.
    """
    is_whole = revert_extent(view, failed, failed.changed or ()) is Extent.WHOLE
    # A service that has failed because of a dependency counts as broken too.
    waiting = (service for service, cause in failures_of(view, failed) if cause.kind is CauseKind.DEPENDENCY)
    broken = {service.name for service in (*blamed, *waiting)}
    # `plan.prune` has the stacks that the commit has added, which stay. Such a stack may be a removed stack under a new name,
    # and restoring the removed stack would then run the application twice.
    restores_removed_stacks = is_whole and not plan.prune

    targets: dict[Release, StackManifest] = {}
    mixtures = []
    for release, target in plan.targets.items():
        present = current_manifest(view, target.name)
        if present is None:  # the failed commit has removed the stack
            if restores_removed_stacks and target.returns_on_failure and not find_superseded(view, target):
                targets[release] = target
            continue
        if not present.returns_on_failure:  # none of its services has `revert-unless-data`
            continue

        staying = find_staying(view, present, target)
        if not is_whole:  # only the broken services return
            broken_keys = {service.name for service in present.services if f"{present.name}_{service.name}" in broken}
            staying |= find_bystanders(view, present, target, broken_keys)
        blamed_in_stack = (service for service in blamed if service.stack == target.name)
        if any(_cannot_return(view, service, present, target, staying) for service in blamed_in_stack):
            continue

        mixed = keep_staying(view, present, target, staying)
        if mixed.versions == present.versions:  # every changed service stays
            continue
        if not is_whole:  # the new configs and secrets stay too, because other stacks may use them
            mixed = mix_stacks(present, target, mixed.services)
        targets[release] = mixed
        if staying:
            mixtures.append(Mixture(origin=target, stayed=tuple(sorted(staying))))

    reverted = {stack.name for stack in targets.values()}
    if not targets or not any(_is_repaired(failed, service, reverted) for service in blamed):
        raise Refusal(UNRELATED, "the service that has failed stays on its new version, for its data or its settings")
    return RevertPlan(targets, prune=(), mixtures=tuple(mixtures))


def leave_data_to_new_owners(view: View, plan: RevertPlan) -> RevertPlan:
    """Leave out of any revert the services that would join the new owner of their data.

    Suppose that a commit moves `db` to a stack of its own, and that this stack stays. Then the old `db` stays away.
    Raises Refusal if nothing is left to revert.
    """
    targets: dict[Release, StackManifest] = {}
    mixtures = {mixture.origin.name: mixture for mixture in plan.mixtures}
    for release, target in plan.targets.items():
        staying = {old.name for old in target.services if _would_join_new_owner(view, plan, target.name, old)}
        if not staying:
            targets[release] = target
            continue
        earlier = mixtures.pop(target.name, Mixture(origin=target, stayed=()))
        present = current_manifest(view, target.name)
        if present is None:  # the failed commit has removed the stack
            continue
        staying |= missing_dependencies(present, staying, target)
        mixed = keep_staying(view, present, target, staying)
        if mixed.versions != present.versions:
            targets[release] = mixed
            mixtures[target.name] = Mixture(origin=earlier.origin, stayed=tuple(sorted({*earlier.stayed, *staying})))
    if not targets and not plan.prune:
        raise Refusal(UNRELATED, "the earlier services would share their data with the services that have taken it over")
    return RevertPlan(targets, plan.prune, tuple(mixtures.values()))


def _would_join_new_owner(view: View, plan: RevertPlan, stack: str, old: ServiceManifest) -> bool:
    if old.settings.mode in JOB_MODES:
        return False
    owners = find_new_owners(view, returning_service(view, stack, old), spec_of(view, old.spec))
    return any(_keeps_its_version(view, plan, owner) for owner in owners)


def _keeps_its_version(view: View, plan: RevertPlan, service: Service) -> bool:
    """Return True if a revert neither removes a service nor gives it another program."""
    if service.stack in plan.prune:
        return False
    target = next((target for target in plan.targets.values() if target.name == service.stack), None)
    if target is None:
        return True
    own = (wanted for wanted in target.services if view.full_service_name(target.name, wanted.name) == service.name)
    return any(has_program(view, service, service.submitted.spec, wanted) for wanted in own)


def _cannot_return(view: View, service: Service, present: StackManifest, target: StackManifest, staying: Set[str]) -> bool:
    """Return True if the failure of a service rules out the revert of its stack."""
    key = service.name.removeprefix(f"{service.stack}_")
    if key in staying:
        return True
    # `returns_with_release` means that the service has `on_failure: revert-unless-data`.
    if any(wanted.name == key and not wanted.settings.returns_with_release for wanted in present.services):
        return True
    # A failed migration may have left its data half changed.
    old = next((old for old in target.services if old.name == key), None)
    return service.is_deployed_job and has_opened_data(view, service, old)


def _is_repaired(failed: Revision, service: Service, reverted: Set[str]) -> bool:
    """Return True if reverting the `reverted` stacks undoes the change that has made a service fail."""
    if service.stack in (failed.changed or ()):
        return service.stack in reverted
    # The service's own stack is unchanged, so the service has failed through another stack's config or secret.
    return service.settings.returns_with_release
