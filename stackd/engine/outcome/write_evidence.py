"""Decides whether the baselines of a service's old tasks can prove that no later version has written (design/releases). No I/O.

A baseline shows every write on one node after the old task's exit. The rules here exclude those before it or elsewhere.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import NamedTuple

from stackd.base.time import Instant
from stackd.engine.slots.readiness import was_stable
from stackd.engine.slots.slots import Slot, slots_of, spec_of
from stackd.engine.slots.started_tasks import last_started, may_have_run
from stackd.engine.slots.volumes.data_guard import returning_service
from stackd.engine.state.dirty import JOB_MODES
from stackd.engine.state.model import Service, Task
from stackd.engine.state.model.manifest import ServiceManifest, StackManifest
from stackd.engine.state.model.releases import Release
from stackd.engine.state.releases.definitions import has_program
from stackd.engine.state.releases.history import last_served_stack
from stackd.engine.state.releases.records import content_of
from stackd.engine.state.task_state import is_terminal
from stackd.engine.state.values.write_checks import WriteVerdict
from stackd.engine.state.view import View
from stackd.engine.state.volumes.service_data import ServiceData
from stackd.spec.stack import UpdateOrder
from stackd.spec.volumes.mount_kinds import MountKind


class Return(NamedTuple):
    """The revert of one service: its `old` definition in the stack `target`, and the releases `since` that has worked."""

    service: Service
    old: ServiceManifest
    target: StackManifest
    since: Sequence[Release]

    @property
    def began_at(self) -> Instant:
        return self.since[0].created_at


def find_return(view: View, service: Service) -> Return | None:
    """Return what a revert of its stack's current release would do to a service, or None if it has no older program."""
    history = view.stored_releases(service.stack)
    target = last_served_stack(view, history)
    if target is None:
        return None
    old = next((old for old in target.services if f"{target.name}_{old.name}" == service.name), None)
    if old is None or has_program(view, service, service.spec, old):
        return None
    first = 0
    for index, release in enumerate(history[:-1]):
        content = content_of(view, release.rollback_manifest)
        if (release.has_worked or release.is_target) and content is not None and old in content.services:
            first = index + 1
    return Return(service, old, target, history[first:])


def has_written_nothing(view: View, name: str) -> bool:
    """Return True if a write check has found a service's data untouched by its failed versions, and that still holds."""
    service = view.service_named(name)
    if service is None or service.write_check is None or not service.write_check.allows_return:
        return False
    check = service.write_check
    back = find_return(view, service)
    if back is None or back.old.spec != check.old_spec or not (baselines := baseline_tasks(view, back)):
        return False
    return judge_writes(view, back, baselines, check.asked_at) is WriteVerdict.UNTOUCHED


def later_tasks(view: View, back: Return) -> list[Task]:
    """Return the service's tasks that have another program than the one that would return."""
    return [task for task in view.each_task_of_service(back.service.id) if not _is_old(view, back, task)]


def baseline_tasks(view: View, back: Return) -> list[Task]:
    """Return the old task with the baseline of each replica that a later version has opened.

    Return none if such a replica lacks one, or while a later version runs: no task is stopped for a check.
    """
    unfinished = (task for task in later_tasks(view, back) if not is_terminal(view.status_of(task.id).state))
    if any(may_have_run(view, task) for task in unfinished):
        return []
    found = []
    known_replicas = 0
    for slot in slots_of(view, back.service).values():
        last = last_started(view, slot)
        if last is None:
            continue
        known_replicas += 1
        if _is_old(view, back, last) and not is_terminal(view.status_of(last.id).state):
            continue
        if (task := _baseline_task(view, back, slot)) is None:
            return []
        found.append(task)
    if known_replicas < back.old.settings.replicas:
        return []  # a replica that was scaled away has taken its records along
    return found


def _baseline_task(view: View, back: Return, slot: Slot) -> Task | None:
    """Return a replica's last old task with a baseline. After a later version, the old one must first have worked again."""
    found = None
    has_worked = False
    for task in slot.tasks:
        if not may_have_run(view, task):
            continue
        if not _is_old(view, back, task):
            has_worked = False
            continue
        has_worked = has_worked or was_stable(view, back.service, task)
        if has_worked and view.status_of(task.id).baseline is not None:
            found = task
    return found


def _is_old(view: View, back: Return, task: Task) -> bool:
    return has_program(view, back.service, task.spec, back.old)


def judge_writes(view: View, back: Return, baselines: Sequence[Task], asked_at: Instant) -> WriteVerdict | None:
    """Return the verdict of the check that began at `asked_at`, or None while it depends on a node's answer."""
    if doubt := doubt_in_releases(view, back):
        return doubt
    verdicts = [_judge_replica(view, back, task, asked_at) for task in baselines]
    for verdict in verdicts:
        if verdict not in (None, WriteVerdict.UNTOUCHED):
            return verdict
    return None if None in verdicts else WriteVerdict.UNTOUCHED


def _judge_replica(view: View, back: Return, old: Task, asked_at: Instant) -> WriteVerdict | None:
    status = view.status_of(old.id)
    for task in later_tasks(view, back):
        if task.slot != old.slot or task.version < old.version:
            continue
        if task.node_id not in ("", old.node_id):
            return WriteVerdict.OTHER_DATA
    protected = ServiceData.of_task(view, back.service, old).exclusive
    if status.baseline is None or not protected.names_on_node.issubset(status.baseline.names):
        return WriteVerdict.OTHER_DATA
    if status.baseline.doubt is not None:
        return status.baseline.doubt
    if status.write_finding is None or status.write_finding.asked_at != asked_at:
        return None
    return status.write_finding.verdict


def doubt_in_releases(view: View, back: Return) -> WriteVerdict | None:
    """Return the reason why later code may have written where or when no baseline shows it, or None."""
    if _has_migrated(view, back):
        return WriteVerdict.MIGRATION
    data = ServiceData.of(view, back.service, spec_of(view, back.old.spec)).exclusive
    earlier = {(old.name, old.spec) for old in back.target.services}
    for release in back.since:
        content = content_of(view, release.manifest)
        if content is None:
            return WriteVerdict.OTHER_WRITER
        for wanted in content.services:
            if (wanted.name, wanted.spec) not in earlier and (doubt := _doubt_in_change(view, back, wanted, data)):
                return doubt
    if _has_changed_neighbour(view, back, data):
        return WriteVerdict.OTHER_WRITER
    return None


def _doubt_in_change(view: View, back: Return, wanted: ServiceManifest, data: ServiceData) -> WriteVerdict | None:
    """Judge one service's definition in a release after the target. Its tasks may have been deleted since."""
    settings = wanted.settings
    if wanted.name != back.old.name:
        if settings.mode in JOB_MODES and view.service_named(f"{back.target.name}_{wanted.name}") is None:
            return WriteVerdict.MIGRATION
        return WriteVerdict.OTHER_WRITER if data.overlaps(_defined_data(view, back, wanted).written) else None
    if settings.canary is not None:
        return WriteVerdict.OVERLAP
    opened = ServiceData.of(view, back.service, spec_of(view, wanted.spec))
    folders = opened.written.where(lambda folder: folder.kind is MountKind.DATA_FOLDER)
    if settings.update.order is UpdateOrder.START_FIRST and data.overlaps(folders):
        return WriteVerdict.OVERLAP
    unwatched = opened.exclusive.where(lambda new: not any(map(new.is_same, data)))
    if any(unwatched.overlaps(_defined_data(view, back, old)) for old in back.target.services):
        return WriteVerdict.OTHER_DATA
    return None


def _defined_data(view: View, back: Return, defined: ServiceManifest) -> ServiceData:
    return ServiceData.of(view, returning_service(view, back.target.name, defined), spec_of(view, defined.spec))


def _has_migrated(view: View, back: Return) -> bool:
    """Return True if a job has started in the stacks that were deployed with the service since its old version worked."""
    if any(release.served is not None and release.served.completed_jobs for release in back.since):
        return True
    stacks = {back.target.name}
    for revision in filter(None, (view.revisions.get(release.revision) for release in back.since)):
        stacks.update(revision.changed or ())
    jobs = (service for stack in stacks for service in view.services_of_stack(stack) if service.is_deployed_job)
    attempts = (task for job in jobs for task in view.each_task_of_service(job.id))
    return any(task.created_at >= back.began_at and may_have_run(view, task) for task in attempts)


def _has_changed_neighbour(view: View, back: Return, data: ServiceData) -> bool:
    """Return True if a writer of the data has changed outside of these releases: in another stack, by hand, or as a command."""
    earlier = {f"{back.target.name}_{old.name}": old for old in back.target.services}
    for other in view.services.values():
        if other.id == back.service.id or other.updated_at < back.began_at:
            continue
        if other.name in earlier and has_program(view, other, other.spec, earlier[other.name]):
            continue
        if data.overlaps(ServiceData.of(view, other, spec_of(view, other.spec)).written):
            return True
    return False
