"""Pure functions that split a git commit into the stacks to deploy now and those that wait for a user's approval or for a
permitted time window.

A waiting stack is included in the deployment in its previous version. Each recorded deployment thus covers all stacks of its
repository and can be rolled back to.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.admit.commit_effects import changed_stacks
from stackd.engine.admit.inputs import DeployRevision, StageContent
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.definitions import has_definition
from stackd.engine.state.manifest import ServiceManifest, StackManifest
from stackd.engine.state.model import Source
from stackd.engine.state.store import Tables
from stackd.engine.state.values import Approval, Wait, WaitReason
from stackd.engine.state.view import View
from stackd.gitops.settings import SourceSettings, StackRules
from stackd.gitops.windows import next_opening
from stackd.manager.deploy.staging import PreparedStacks


class DeployablePart(NamedTuple):
    """The part of a git commit to deploy now: stacks to deploy and names of stacks to remove. `waits` lists the deferred
    changes.
    """

    stacks: tuple[StackManifest, ...]
    prune: tuple[str, ...]
    waits: tuple[Wait, ...] = ()


def deployable_part(
    view: Tables, whole: DeployRevision, prepared: PreparedStacks, settings: SourceSettings, now: Instant
) -> DeployablePart | tuple[Wait, ...]:
    """Return the part of the commit `whole` that may be deployed now, or, if there is none, only the changes that wait for
    approval or a deploy window. A stack waits if deploying it would change it, whether or not its file has changed.
    """
    source, label, wanted = whole.source, whole.label, DeployablePart(whole.stacks, whole.prune)
    if not settings.may_defer:
        return wanted
    owned = {stack.name: stack.owner.file for stack in view.stacks.values() if stack.owner.source == source}
    files = owned | {one.name: one.owner.file for one in wanted.stacks}
    approval = _approval(view.sources.get(source), label)

    def wait_for(name: str) -> Wait | None:
        return wait_of(name, settings.rules_for(name, files.get(name, "")), approval, now)

    def new_content() -> StageContent:
        specs = tuple(row for row in prepared.specs if row.digest not in view.specs)
        return StageContent(specs=specs, blobs=tuple(row for row in prepared.blobs if row.digest not in view.blobs))

    changed = changed_stacks(view, whole, new_content, lambda name: wait_for(name) is not None, Random(label))
    waits = tuple(filter(None, map(wait_for, sorted(changed))))
    waiting = {wait.stack for wait in waits}
    if not waits:
        return wanted
    latest, current = latest_revision(view, source), deployed_manifests(view, source)
    is_known = waiting & owned.keys() <= current.keys()  # manifests may be missing if they did not fit an entry
    if not is_known or (len(waits) == len(changed) and (latest is None or latest.label != label)):
        return waits
    return DeployablePart(
        _merge(view, wanted.stacks, current, waiting), tuple(name for name in wanted.prune if name not in waiting), waits
    )


def deployed_manifests(view: View, source: str) -> dict[str, StackManifest]:
    """Return the stacks that a source owns, as its latest revision deployed them."""
    latest = latest_revision(view, source)
    owned = {stack.name for stack in view.stacks.values() if stack.owner.source == source}
    rows = (view.manifests.get(digest) for digest in (latest.manifests if latest is not None else ()))
    return {row.stack.name: row.stack for row in rows if row is not None and row.stack.name in owned}


def as_running(view: View, stack: StackManifest) -> StackManifest:
    """Return a deployed stack with the versions that its services have rolled back to. A revision that leaves the stack alone
    records this, so that it isn't judged by a release that no longer runs.
    """

    def running(one: ServiceManifest) -> ServiceManifest:
        service = view.service_named(f"{stack.name}_{one.name}")
        if service is None or service.override or has_definition(view, service, one):
            return one
        return replace(one, spec=service.submitted.spec, settings=service.submitted.settings)

    return replace(stack, services=tuple(map(running, stack.services)))


def wait_of(stack: str, rules: StackRules, approval: Approval | None, now: Instant) -> Wait | None:
    """Return why a commit's changes to a stack may not be deployed yet (missing approval, or outside the permitted time
    windows), or None if they may. `approval` is the commit's approval, if any.
    """
    if rules.needs_approval and approval is None:
        return Wait(stack=stack, reason=WaitReason.APPROVAL)
    opens = now if approval is not None and approval.at_once else next_opening(rules.windows, now)
    return None if opens == now else Wait(stack=stack, reason=WaitReason.WINDOW, until=opens or Instant(0))


def _approval(source: Source | None, label: str) -> Approval | None:
    approval = source.approval if source is not None else None
    return approval if approval is not None and approval.commit == label else None


def _merge(
    view: View, wanted: Iterable[StackManifest], current: Mapping[str, StackManifest], waiting: set[str]
) -> tuple[StackManifest, ...]:
    """Return the stacks to deploy. A stack that waits for approval or a deploy window keeps its current version, or is omitted
    if it is new.
    """
    new = {one.name: one for one in wanted if one.name not in waiting}
    kept = {name: as_running(view, current[name]) for name in waiting if name in current}
    return tuple(stack for _, stack in sorted((new | kept).items()))
