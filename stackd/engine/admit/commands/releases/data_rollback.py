"""Stores the phases of `stackd rollback --with-data`, which also returns volumes to their snapshots (design/volumes).

`manager.deploy.data_rollback` does the work, and submits these commands. Progress is stored, and each step can be repeated.

1. `start_data_rollback`: nodes download the snapshots while the services keep running. A failure changes nothing yet.
2. `deploy_without_tasks`: the earlier revision is deployed, and the services that use the data are stopped.
3. `report_data_rollback`: nodes exchange each volume for its download. The services start when the rollback has ended.

Restoring the volumes first and rolling back afterwards would let the newer release start on the older data.
"""

from __future__ import annotations

from collections.abc import Sequence

from msgspec.structs import replace

from stackd.base.time import Instant
from stackd.engine.admit.commands.releases.deploy import restore_stacks
from stackd.engine.admit.commands.services.job_versions import record_as_completed
from stackd.engine.admit.commands.services.runs import end_run
from stackd.engine.admit.inputs import Applied, CancelDataRollback, ReportDataRollback, RestoreStacks, StartDataRollback
from stackd.engine.admit.refusal import Refusal
from stackd.engine.orchestrate.deployed_jobs import stop_job
from stackd.engine.slots.jobs.runs import is_complete
from stackd.engine.slots.ordering.start_order import has_started
from stackd.engine.slots.slot_set import SlotSet
from stackd.engine.slots.volumes.data_waits import running_migration
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Revision, Service
from stackd.engine.state.model.data_operations import DataRollback, RollbackPhase
from stackd.engine.state.model.manifest import manifest_of
from stackd.engine.state.model.releases import Release
from stackd.engine.state.model.runs import RunResult
from stackd.engine.state.releases.records import releases_with, settle_revert
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_on
from stackd.engine.state.volumes.stack_data import active_rollback, target_of, update_stack_data, uses_data

MIGRATION_RUNS = "rollback.data.migration"

_REASON = "its data is being rolled back"


def start_data_rollback(draft: Draft, dirty: Dirty, given: StartDataRollback) -> Applied:
    """Record a new rollback with data. Raises Refusal if the cluster has another one in progress."""
    if active_rollback(draft) is not None:
        hint = "wait for it, or run `stackd rollback --cancel`"
        raise Refusal("rollback.data.busy", "cannot roll back: another rollback with data is in progress", hint)
    rollback = DataRollback(
        id=draft.new_id(),
        target=given.target,
        stacks=given.stacks,
        volumes=given.volumes,
        principal=given.principal,
        started_at=draft.now,
        release=given.release,
    )
    _store(draft, dirty, rollback)
    for stack in given.stacks:
        settle_revert(draft, stack)  # the user has chosen a version, so `reinstatement` must not bring back a newer one
    for volume in given.volumes:
        draft.event(
            "volume.rollback", volume.saved.name, f"returning to snapshot {volume.saved.snapshot}", principal=given.principal
        )
    return Applied(changed=True, version=draft.next_version)


def deploy_without_tasks(draft: Draft, dirty: Dirty, given: RestoreStacks) -> Applied:
    """Deploy the revision of a rollback with data, and stop the data's users in the same decision."""
    rollback = _rollback_to_deploy(draft, given.data_rollback)
    _mark_undone(draft, rollback, given)
    applied = restore_stacks(draft, dirty, given)
    _stop_data_users(draft, dirty, rollback)
    return applied


def _rollback_to_deploy(view: View, rollback_id: str) -> DataRollback:
    """Return a rollback whose revision may be deployed now. Raises Refusal otherwise."""
    rollback = active_rollback(view)
    if rollback is None or rollback.id != rollback_id or rollback.phase is not RollbackPhase.DOWNLOADING:
        raise Refusal("rollback.data.none", "the rollback was cancelled")
    if _is_outdated(view, rollback):
        raise Refusal("revision.stale", "another revision was deployed during the download")
    job = running_migration(view, _volume_names(rollback))
    if job is not None:
        raise Refusal(MIGRATION_RUNS, f"{job.name} is still running")
    return rollback


def _is_outdated(view: View, rollback: DataRollback) -> bool:
    """Return True if a rollback is out of date: its target is gone, or another definition was deployed since it began."""
    target = target_of(view, rollback)
    if target is None:
        return True
    if isinstance(target, Release):  # the rollback of one stack
        last = view.stored_releases(target.stack)[-1]
        if last.replaced_at:  # the stack was removed
            return True
        is_newer = last.created_at > rollback.started_at
        return is_newer and last.manifest != target.rollback_manifest
    newer = (revision for revision in view.revisions.values() if revision.created_at > rollback.started_at)
    other_commits = (revision for revision in newer if revision.label != target.label)
    return any(set(revision.stacks) & set(target.stacks) for revision in other_commits)


def _mark_undone(draft: Draft, rollback: DataRollback, given: RestoreStacks) -> None:
    """Mark the releases and revisions whose migrations the restored data lacks.

    An ordinary rollback skips jobs, because their effects remain. A later rollback to a marked release must run its jobs.
    """
    target = target_of(draft, rollback)
    assert target is not None
    for stack in given.stacks:
        if stack.name not in rollback.stacks:
            continue
        history = draft.stored_releases(stack.name)
        restored = releases_with(draft, history, stack)
        digest = manifest_of(stack).digest
        revisions = (revision for revision in draft.revisions.values() if stack.name in revision.stacks)
        other_versions: list[Release | Revision] = [release for release in history if release not in restored]
        other_versions.extend(revision for revision in revisions if digest not in revision.manifests)
        undone_since = _undone_since(target, restored)
        for record in other_versions:
            if record.created_at > undone_since:
                draft.put(replace(record, is_undone=True))


def _undone_since(target: Release | Revision, restored: Sequence[Release]) -> Instant:
    """Return the time after which a stack's other versions are undone. `restored` has its releases of the target's manifest.

    If the target is Tuesday's commit, and the stack got that manifest on Monday, the time is Monday. If the stack had the
    manifest again on Thursday, the time is Tuesday: it is never later than the target.
    """
    # No reason is known for leaving out the current release, which has no `replaced_at`.
    starts = (release.created_at for release in restored if release.replaced_at)
    last_start = max(starts, default=target.created_at)
    return min(target.created_at, last_start)


def _stop_data_users(draft: Draft, dirty: Dirty, rollback: DataRollback) -> None:
    """Move a rollback to the phase `EXCHANGING`, and stop the services and jobs that use its volumes.

    `slots.volumes.data_waits` keeps their tasks from starting until the rollback has ended.
    """
    _store(draft, dirty, replace(rollback, phase=RollbackPhase.EXCHANGING, error=""))
    for stack in rollback.stacks:
        update_stack_data(draft, stack, changed_at=draft.now)
    for service in data_users(draft, rollback):
        _stop_data_user(draft, dirty, service)


def _stop_data_user(draft: Draft, dirty: Dirty, service: Service) -> None:
    if service.is_triggered:  # a job that runs on a schedule or by hand
        end_run(draft, dirty, service, _REASON)
    elif service.current_skip is not None:
        # The job went from v2 back to v1 without a run. `current_skip.completed` still names v2, so deploying v2 again would
        # skip the migration. The restored data lacks that migration, so record v1 as the last completed version.
        record_as_completed(draft, service, service.current_skip)
    elif not service.iteration:  # not a job
        slots = SlotSet(draft, service, None)
        for task in draft.tasks_of_service(service.id):
            slots.remove(task, _REASON)
    elif has_started(draft, service) and not is_complete(draft, service):  # an unfinished run of a deployed job
        stop_job(draft, dirty, service, RunResult.STOPPED, _REASON)


def data_users(view: View, rollback: DataRollback) -> list[Service]:
    """Return the services that mount a rollback's volumes, or depend on a service that does."""
    names = _volume_names(rollback)
    return [service for service in view.services.values() if uses_data(view, service, names)]


def _volume_names(rollback: DataRollback) -> set[str]:
    return {volume.saved.name for volume in rollback.volumes}


def report_data_rollback(draft: Draft, dirty: Dirty, given: ReportDataRollback) -> Applied:
    """Store the progress or the failure of a rollback. A late report about an ended rollback is ignored."""
    rollback = active_rollback(draft)
    if rollback is None or rollback.id != given.id:
        return Applied(changed=False)
    if given.phase is RollbackPhase.FAILED:
        return _fail(draft, dirty, rollback, given.error)
    reported = given.volume
    if reported is not None:
        volumes = tuple(reported if known.saved == reported.saved else known for known in rollback.volumes)
        rollback = replace(rollback, volumes=volumes)
        if not reported.is_exchanged:
            # Record the extra volume that receives the download and, in the exchange, the replaced data, so that it is listed.
            download = copy_on(draft, reported.kept[0], reported.node_id)
            draft.put(replace(download, since=draft.now))
    _store(draft, dirty, replace(rollback, phase=given.phase or rollback.phase, error=given.error))
    return Applied(changed=True)


def cancel_data_rollback(draft: Draft, dirty: Dirty, given: CancelDataRollback) -> Applied:
    """End the rollback in progress as failed. Raises Refusal if there is none."""
    rollback = active_rollback(draft)
    if rollback is None:
        raise Refusal("rollback.data.none", "cannot cancel: no rollback with data is in progress")
    return _fail(draft, dirty, rollback, f"cancelled by {given.principal.name}")


def _fail(draft: Draft, dirty: Dirty, rollback: DataRollback, why: str) -> Applied:
    """End a rollback early. Its downloads stay listed as volumes, because an exchange may have gone unrecorded."""
    effect = "the rollback has changed nothing"
    if rollback.phase is RollbackPhase.EXCHANGING:
        unexchanged = [volume.saved.name for volume in rollback.volumes if not volume.is_exchanged]
        names = ", ".join(unexchanged) or "no volume"
        effect = f"the earlier revision is deployed, and {names} may still have the newer data"
    message = f"{why}; {effect}"
    _store(draft, dirty, replace(rollback, phase=RollbackPhase.FAILED, error=message))
    for stack in rollback.stacks:
        draft.event("volume.rollback_failed", stack, message, stack=stack)
    return Applied(changed=True, version=draft.next_version)


def _store(draft: Draft, dirty: Dirty, rollback: DataRollback) -> None:
    assert draft.cluster is not None
    draft.put(replace(draft.cluster, data_rollback=rollback))
    dirty.mark(service.id for service in data_users(draft, rollback))
