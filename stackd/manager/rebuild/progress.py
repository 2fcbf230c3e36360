"""Says how far a rebuild has come, and whether it can go on without a person. No I/O."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence

from stackd.api.control.cluster_file import AwaitedNodeView, RebuildProgressView
from stackd.api.views import ACT, ProblemView, WarningView, rfc3339
from stackd.engine.outcome.causes import awaited_services
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.outcome.service_outcomes import outcome_of
from stackd.engine.slots.health import service_health
from stackd.engine.slots.slots import is_live
from stackd.engine.state.model import Service, Source, Task, User
from stackd.engine.state.model.outcomes import OutcomeState
from stackd.engine.state.services.task_waits import NODE_AWAITED, VOLUME_UNCHECKED
from stackd.engine.state.sources.cluster_file_entries import unbound_nodes
from stackd.engine.state.sources.reasons import has_own_error, sync_error
from stackd.engine.state.task_state import TaskState
from stackd.engine.state.values import PauseReason, RevisionState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import identity_of
from stackd.manager.rebuild.crowded_groups import member_moves
from stackd.manager.views.sources.builds import builds_underway
from stackd.manager.views.sources.cluster_file import UNBOUND
from stackd.manager.views.sources.stack_waits import WaitCause, cause_of_wait
from stackd.manager.volumes.backup_policy import paused_schedules, scheduled_backups

FAILURES_AWAITED = 5
"""Number of failed starts after which a task no longer counts as on its way. A few are usual while a database starts."""


def rebuild_progress(view: View, problems: Sequence[ProblemView]) -> RebuildProgressView:
    """Return the state of the rebuild, given the cluster's list of problems."""
    health = {one: service_health(view, one) for one in sorted(view.services.values(), key=lambda one: one.name)}
    unfinished = [service for service, one in health.items() if not one.converged]
    expected = [one for one in view.sources.values() if _expects_commit(view, one, is_blocked=bool(unfinished))]
    nodes = tuple(AwaitedNodeView(entry=one.name, role=one.role) for one in unbound_nodes(view))
    tasks = (task for one in unfinished for task in view.tasks_of_service(one.id) if is_live(task))
    is_stuck = any(task.failures >= FAILURES_AWAITED or _is_unplaceable(view, task) for task in tasks)
    builds = [build for source in view.sources.values() for build in builds_underway(view, source)]
    following = dict(_following_stacks(view))
    busy = {service.stack for service in unfinished}  # their services tell whether they get any further
    is_next = any(cause.is_underway and cause.stack not in busy for cause in following.values())
    moves = list(member_moves(view))
    crowded = {move.service for move in moves} - {service.name for service in unfinished}
    has_errors = any(sync_error(status).message for status in view.source_statuses.values())
    return RebuildProgressView(
        lines={f"source {one.name}": f"source {one.name}: waiting for its first commit" for one in expected}
        | {build.key: f"{build.subject}: waiting for its build" for build in builds}
        | {stack: f"{stack}: waiting for {cause.stack}" for stack, cause in following.items()}
        | {
            service.name: f"{service.name}: {'ready' if one.converged else one.message or 'starting'}"
            for service, one in health.items()
        },
        is_busy=bool(expected or builds or is_next) or any(_is_under_way(view, one) for one in unfinished),
        has_failed=has_errors or is_stuck or bool(unfinished and not nodes),
        stacks=tuple(sorted(one.name for one in view.stacks.values())),
        nodes=nodes,
        steps=(*(move.step for move in moves), *_steps(view, problems)),
        unfinished=(
            *(f"source {one.name}" for one in view.sources.values() if _holds_stacks(view, one)),
            *(one.name for one in unfinished),
            *sorted(crowded),
        ),
        data=tuple(_data(view)),
    )


def _following_stacks(view: View) -> Iterator[tuple[str, WaitCause]]:
    """Yield the stacks that wait for others, in the sources that are polled without an error."""
    for source in view.sources.values():
        status = view.source_statuses.get(source.name)
        if status is not None and source.suspension is None and not has_own_error(status):
            yield from ((wait.stack, cause_of_wait(view, source, status, wait)) for wait in status.waits if wait.other)


def _holds_stacks(view: View, source: Source) -> bool:
    """Return True if a source has yet to deploy its commit, or some of its stacks."""
    status = view.source_statuses.get(source.name)
    if latest_revision(view, source.name) is None:
        return True
    return status is not None and bool(sync_error(status).message or status.waits)


def _data(view: View) -> Iterator[str]:
    for copy, _, _ in scheduled_backups(view):
        if copy.backup is not None and copy.backup.restored_as:
            yield f"{copy.name} has its snapshot {copy.backup.snapshot}, made at {rfc3339(copy.backup.at)}"
        elif copy.since and identity_of(copy).generation == 1 and not identity_of(copy).backups:
            yield f"{copy.name} has started without a backup"


def _expects_commit(view: View, source: Source, *, is_blocked: bool) -> bool:
    """Return True if a source's first commit is about to be deployed. `is_blocked` means that some service hasn't converged."""
    status = view.source_statuses.get(source.name)
    if latest_revision(view, source.name) is not None or source.suspension is not None:
        return False
    if status is None:
        return True
    upstream = latest_revision(view, source.after) if source.after and not source.after_time_ns else None
    passing = (RevisionState.CONVERGED,) if is_blocked else (RevisionState.CONVERGED, RevisionState.ROLLING)
    return upstream is not None and upstream.state in passing and not (status.seen or status.error)


def _is_unplaceable(view: View, task: Task) -> bool:
    status = view.status_of(task.id)
    return status.state is TaskState.PENDING and status.reason not in ("", NODE_AWAITED, VOLUME_UNCHECKED)


def _is_under_way(view: View, service: Service) -> bool:
    """Return True if a service gets further by itself: it is starting or being monitored, or its data is being restored."""
    tasks = [task for task in view.tasks_of_service(service.id) if is_live(task)]
    reasons = {view.status_of(task.id).reason for task in tasks if view.status_of(task.id).state is TaskState.PENDING}
    if outcome_of(view, service).state not in (OutcomeState.ROLLING, OutcomeState.WAITING) or reasons - {"", VOLUME_UNCHECKED}:
        return False
    awaited = awaited_services(view, service).values()
    is_next = all(one is not None and outcome_of(view, one).state is OutcomeState.CONVERGED for one in awaited)
    return is_next and all(task.failures < FAILURES_AWAITED for task in tasks)


def _steps(view: View, problems: Sequence[ProblemView]) -> Iterator[WarningView]:
    restored = sorted(name for name, (pause, _) in paused_schedules(view).items() if pause.reason is PauseReason.RESTORED)
    for one in problems:
        if one.kind == "backup-paused" and one.subject in restored:
            continue
        service = view.service_named(one.subject)
        is_consequence = service is not None and bool(awaited_services(view, service))
        if one.kind != UNBOUND and not is_consequence and (one.level == ACT or one.next or service is not None):
            yield WarningView(message=f"{one.what}: {one.why}" if one.why else one.what, hint=one.next)
    for source in view.sources.values():
        if source.after and latest_revision(view, source.name) is None:
            hint = f"wait, or run `stackd approve {source.name} --now`"
            yield WarningView(message=f"source {source.name} waits until its commit has passed {source.after}", hint=hint)
    for user in sorted(view.users.values(), key=lambda one: one.name):
        yield WarningView(message=f"user {user.name} needs new credentials", hint=f"run `{_credentials_command(user)}`")
    if restored:
        message = "check the data, then resume the backups; until then this cluster is a trial, whose snapshots don't count"
        yield WarningView(message=message, hint=f"run `stackd backup resume {shlex.join(restored)}`")


def _credentials_command(user: User) -> str:
    """Return the command that issues a user's credentials. It repeats the user's limits, because it replaces them."""
    options = [("--role", user.role.value)]
    if (limit := user.limit) is not None:
        options += [("--stacks", ",".join(limit.stacks)), ("--hosts", ",".join(limit.hosts))]
        options += [("--allow", path) for path in limit.allowed]
    if user.oidc is not None:
        options += [("--issuer", user.oidc.issuer), *(("--claim", f"{name}={value}") for name, value in user.oidc.claims)]
    words = [word for name, value in options if value for word in (name, value)]
    if limit is not None and limit.decrypts:
        words.append("--decrypt")
    if limit is not None and limit.may_exec:
        words.append("--exec")
    return shlex.join(["stackd", "user", "add", user.name, *words])
