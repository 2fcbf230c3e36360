"""Opens a release check when a release changes a stack that has `x-stackd.ready` (design/releases).

A server that listens may still answer every request with 500. `x-stackd.ready` names an HTTP request that shows more, and the
*release check* fails a release that breaks this request. The check is stored in `Stack.release_check`, and has these parts:

- The *asked* services are the services that declare the request, such as `web`.
- An asked service is *required* to pass only if its old version passed. So an outage doesn't block its own fix.
- The *tiers* are the services that the release changes, adds or removes, such as `db`. A failure is blamed on them.
- A *rejection* records that the request failed after all tiers had switched to their new versions. If the release has only run
  jobs or removed services, the rejection makes the asked service a tier, to bear the failure.

`engine.step` calls `begin_release_checks` before it reconciles services, and `release_check` advances the check afterwards.
Restarts, rollbacks and manual scaling open no check, which is why the request never fails them.
"""

from __future__ import annotations

import enum
from collections import defaultdict
from collections.abc import Mapping, Sequence, Set

from msgspec.structs import replace

from stackd.base.ids import ServiceId
from stackd.engine.slots.releases.ready_answers import declared_path
from stackd.engine.slots.slots import spec_of
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision, Service, Stack
from stackd.engine.state.rollbacks import is_rolled_back
from stackd.engine.state.values import PAUSED
from stackd.engine.state.values.ready_checks import CheckPhase, Rejection, ReleaseCheck
from stackd.engine.state.view import View
from stackd.spec.stack.image_pin import NO_PIN, with_pin


class _Change(enum.Enum):
    RELEASE = enum.auto()
    RETRY = enum.auto()
    """The same spec and settings were submitted again."""
    RESTART = enum.auto()
    ROLLBACK = enum.auto()


def begin_release_checks(draft: Draft, dirty: Dirty) -> None:
    """Bring the checks up to date with the services that this step's commands and reverts have changed."""
    changed_by_stack = defaultdict[str, list[Service]](list)
    for id in sorted(draft.changed(Service)):
        if service := draft.services.get(id):
            changed_by_stack[service.stack].append(service)
    for name, changed in changed_by_stack.items():
        if stack := draft.stacks.get(name):
            put_check(draft, dirty, stack, _next_check(draft, stack, changed))


def _next_check(draft: Draft, stack: Stack, changed: Sequence[Service]) -> ReleaseCheck | None:
    """Return the check that a stack needs after this step has written its `changed` services, or None."""
    if not asked_services(draft, stack):
        return None
    changes = {}
    for service in changed:
        if change := _change_of(draft, stack, service):
            changes[service.id] = change
    check = stack.release_check
    if check is not None:
        tiers = _remaining_tiers(draft, check.tiers, changes)
        check = replace(check, tiers=tiers, rejection=_remaining_rejection(draft, check.rejection, changes))
    released = {id for id, change in changes.items() if change in (_Change.RELEASE, _Change.RETRY)}
    if not released:
        return check
    return begin_check(draft, check, released)


def asked_services(view: View, stack: Stack) -> list[Service]:
    """Return the services of a stack that declare `x-stackd.ready`."""
    return [service for service in view.services_of_stack(stack.name) if declared_path(service)]


def put_check(draft: Draft, dirty: Dirty, stack: Stack, check: ReleaseCheck | None) -> list[ServiceId]:
    """Store a stack's check. If the check has changed, mark its services for reconciliation, and return their IDs."""
    if check == stack.release_check:
        return []
    draft.put(replace(stack, release_check=check))
    concerned = {service.id for service in asked_services(draft, stack)}
    for old_or_new in filter(None, (stack.release_check, check)):
        concerned.update(id for id in old_or_new.tiers if id in draft.services)
    dirty.mark(sorted(concerned))
    return sorted(concerned)


def begin_check(view: View, earlier: ReleaseCheck | None, released: Set[ServiceId]) -> ReleaseCheck:
    """Return a check in its first phase, for the `released` services and the tiers of an unfinished `earlier` check.

    `released` is empty if the check begins again because a failed or paused tier continues.

    The first phase asks the running tasks, to find out which services are required to pass. But after an unfinished release,
    those tasks may be broken already: v1 passed, v2 answers 500, and v3 is pushed during the update. v3 must still pass, so the
    new check inherits `required`.
    """
    check = ReleaseCheck(phase=CheckPhase.BEFORE, started_at=view.now, asked_at=view.now, tiers=tuple(sorted(released)))
    if earlier is None or not earlier.tiers:
        return check
    check = replace(check, tiers=tuple(sorted({*released, *earlier.tiers})), rejection=earlier.rejection)
    if earlier.phase is not CheckPhase.IDLE:
        # The earlier release is still under way, like v2 in the example.
        return replace(check, started_at=earlier.started_at, required=earlier.required)
    # The earlier release has failed or is paused. Only a service that goes on with that release stays required. For any other
    # service, such as one that gets a fix, the answers of its running tasks decide afresh.
    going_on = {id for id in earlier.required if _is_tried_again(view, id)}
    if not released:
        # A tier that was stopped before its turn has no old task left to ask. After its start, a failure would only warn.
        going_on.update(id for id in earlier.tiers if not _has_converged(view, id))
    return replace(check, required=tuple(id for id in earlier.required if id in going_on))


def _change_of(draft: Draft, stack: Stack, service: Service) -> _Change | None:
    """Classify this step's change of a service. Return None if the change doesn't concern the check."""
    if service.is_triggered:
        return None  # a job that runs on a schedule or by hand
    former = draft.former(Service, service.id)
    if former is not None and _is_same_submission(former, service):
        return None
    revision = _deploying_revision(draft, stack, service)
    if revision is not None and revision.kind.is_rollback:
        return _Change.ROLLBACK
    is_manual = revision is None
    if former is None or service.removing:
        if is_manual:
            return None  # adding or removing a service is a release only as part of a deployment
        return _Change.RELEASE

    old = former.submitted
    new = service.submitted
    is_older_version = new.spec_version < old.spec_version
    if is_older_version or is_rolled_back(draft, service):
        return _Change.ROLLBACK
    if old.spec != new.spec:
        if _is_restart(draft, old, new):
            return _Change.RESTART
        return _Change.RELEASE
    if old.settings == new.settings:
        return _Change.RETRY
    is_only_scaled = replace(old.settings, replicas=new.settings.replicas) == new.settings
    if is_only_scaled and is_manual:
        return None
    return _Change.RELEASE


def _is_same_submission(former: Service, service: Service) -> bool:
    """Return True if a write to a service has neither submitted a version nor begun or cancelled its removal."""
    return former.submitted.spec_version == service.submitted.spec_version and former.removing == service.removing


def _deploying_revision(draft: Draft, stack: Stack, service: Service) -> Revision | None:
    """Return the revision that has changed a service in this step, or None if a command has changed the service directly."""
    revision_id = service.revision
    if service.removing:
        revision_id = stack.revision  # the revision that removes a service doesn't define it
    revision = draft.revisions.get(revision_id)
    if revision is None:
        return None
    if draft.former(Revision, revision.id) is not None:
        return None  # the revision was deployed in an earlier step
    return revision


def _is_restart(view: View, old: Service, new: Service) -> bool:
    """Return True if two versions differ only by a restart, which raises `force` and may pin a newer build of the same tag."""
    before = with_pin(spec_of(view, old.spec), NO_PIN)
    after = with_pin(spec_of(view, new.spec), NO_PIN)
    return after.force > before.force and replace(after, force=before.force) == before


def _remaining_tiers(view: View, tiers: Sequence[ServiceId], changes: Mapping[ServiceId, _Change]) -> tuple[ServiceId, ...]:
    """Return the tiers that can still be blamed after the restarts and rollbacks among `changes`."""
    has_rollback = _Change.ROLLBACK in changes.values()
    remaining = []
    for id in tiers:
        change = changes.get(id)
        if change is _Change.ROLLBACK:
            continue
        # Once a tier has switched, later errors may come from its restart, or from the rollback of any service.
        has_other_cause = has_rollback or change is _Change.RESTART
        if has_other_cause and not _is_switching(view, id):
            continue
        remaining.append(id)
    return tuple(remaining)


def _remaining_rejection(view: View, rejection: Rejection | None, changes: Mapping[ServiceId, _Change]) -> Rejection | None:
    """Return the part of a rejection that outlasts the `changes`.

    Any change but a retry may be the fix. After such a change, only the unchanged tiers whose update is paused stay rejected.
    Without the rejection, their update would count as recovered (`recovery`), since their tasks run.
    """
    fixes = {id for id, change in changes.items() if change is not _Change.RETRY}
    if rejection is None or not fixes:
        return rejection
    unchanged = (id for id in rejection.tiers if id not in fixes)
    return replace(rejection, tiers=tuple(id for id in unchanged if _is_paused(view, id)))


def _is_paused(view: View, id: ServiceId) -> bool:
    rollout = view.rollouts.get(id)
    return rollout is not None and rollout.state in PAUSED


def _is_switching(view: View, id: ServiceId) -> bool:
    """Return True if a service has a queued version or an unfinished update."""
    service = view.services.get(id)
    if service is not None and service.next is not None:
        return True
    rollout = view.rollouts.get(id)
    return rollout is not None and not rollout.completed_at


def _has_converged(view: View, id: ServiceId) -> bool:
    outcome = view.outcomes.get(id)
    return outcome is not None and outcome.has_converged


def _is_tried_again(view: View, id: ServiceId) -> bool:
    """Return True if a service still wants the spec of its unfinished update, whose old tasks may be gone."""
    service = view.services.get(id)
    rollout = view.rollouts.get(id)
    if service is None or rollout is None:
        return False
    return not rollout.completed_at and rollout.target == service.submitted.spec
