"""Warnings about data that is at risk although its services run. Read-only."""

from __future__ import annotations

from collections.abc import Collection, Iterator

from stackd.api.views import KNOW, ProblemView, WarningView
from stackd.engine.state.status import Volume
from stackd.engine.state.values import NodeState
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_arguments, is_gone, node_argument
from stackd.engine.state.volumes.departures import is_outside_cluster
from stackd.engine.state.volumes.disposable import is_disposable
from stackd.engine.state.volumes.persistent_volumes import is_folder, writable_mounts
from stackd.engine.state.volumes.task_data import describe_data, users_of
from stackd.manager.views.volumes.shared_writers import planned_sharing_warnings, shared_directory_problems
from stackd.spec.stack import WhenLost
from stackd.spec.stack.service import HostFolders


def data_warnings(view: View) -> Iterator[ProblemView]:
    """Yield the warnings for `stackd status`: two writers, and copies that are abandoned, empty or beyond `when_lost`."""
    yield from shared_directory_problems(view)
    for copy in view.volumes.values():
        yield from _abandoned(view, copy)
        if not is_outside_cluster(view, copy):  # their commands need the node
            yield from _empty_external(view, copy)
            yield from _unrestorable(view, copy)


def planned_data_warnings(before: View, after: View, stacks: Collection[str]) -> Iterator[WarningView]:
    """Yield the warnings of a plan that deploys `stacks`."""
    yield from planned_sharing_warnings(before, after, stacks)
    for stack in filter(None, map(after.stacks.get, sorted(stacks))):
        for name in stack.external_volumes:
            if not before.copies_of(name) and any(_may_start_empty(after, copy) for copy in after.copies_of(name)):
                message = f"no service has used the external volume {name} yet; a node that lacks it creates an empty one"
                yield WarningView(message=message, hint="check its name, and constrain the service to the node that has it")
        for service in (one.submitted for one in after.services_of_stack(stack.name) if not one.removing):
            row = after.specs.get(service.spec)
            if service.settings.when_lost is WhenLost.RESTORE and row and writable_mounts(row.spec) and not row.spec.fence:
                risk = "a node that is only cut off goes on writing to its copy, and the restored one lacks those writes"
                message = f"{service.name} has `when_lost: restore` without `fence`: {risk}"
                yield WarningView(message=message, hint="set `x-stackd: {fence: true}`")


def _may_start_empty(view: View, copy: Volume) -> bool:
    status = view.node_statuses.get(copy.node_id)
    return status is not None and copy.name not in (status.description.unmarked_volumes or ())


def _abandoned(view: View, copy: Volume) -> Iterator[ProblemView]:
    """Yield a warning if a replica went on without the last writes to a copy, until a user confirms its present one."""
    holder = copy.abandoned_by
    if holder is None or holder in copy.holders or copy.removing or is_gone(copy):
        return
    service, node = view.service_named(holder.service), view.node_statuses.get(copy.node_id)
    present = next((one for one in view.copies_of(copy.name) if one.since and holder in users_of(view, one)), None)
    if service is None or present is None or service.settings.when_lost is WhenLost.EMPTY or is_disposable(view, present):
        return
    if is_outside_cluster(view, present):  # there is nothing to confirm, and the waiting service has the commands
        return
    then = f"copy what you need from {copy.hostname}, then confirm the present data: {_confirmation(view, present)}"
    if holder in users_of(view, present, pinned=True):
        if node is None or node.state is NodeState.DOWN:
            return  # nothing can be saved from it yet
        what = f"the stale copy of {describe_data(copy)} on {copy.hostname} may have newer writes"
        why = f"{service.name} went on without them on {present.hostname} while {copy.hostname} was away"
    elif service.settings.host_folders is HostFolders.SYNCED:
        return
    else:
        what = f"{service.name} now uses the {describe_data(copy)} on {present.hostname}, and not the one on {copy.hostname}"
        why = "each node has its own files there"
        then += "; set `x-stackd.volumes.host_folders` to `local` to wait for the node, or to `synced` if you keep them in step"
    yield ProblemView(
        level=KNOW,
        kind="warning",
        code="volume.left_behind",
        subject=copy.name,
        stack=service.stack,
        what=what,
        why=why,
        next=then,
    )


def _empty_external(view: View, copy: Volume) -> Iterator[ProblemView]:
    """Yield a warning for an external volume that stackd had to create, unless one of its users defines it."""
    users = filter(None, (view.service_named(one.service) for one in users_of(view, copy))) if copy.started_empty else ()
    stacks = [stack for one in users if (stack := view.stacks.get(one.stack)) is not None]
    if stacks and all(copy.name in stack.external_volumes for stack in stacks):
        elsewhere = f"stop the service and run `stackd volume abandon {copy_arguments(view, copy)} --to NODE`"
        yield ProblemView(
            level=KNOW,
            kind="warning",
            code="volume.external_empty",
            subject=copy.name,
            stack=stacks[0].name,
            what=f"the external volume {copy.name} was created empty on {copy.hostname}",
            why="that node had no volume of this name",
            next=f"correct the name; if another node has it, {elsewhere}; or keep the new one: {_confirmation(view, copy)}",
        )


def _unrestorable(view: View, copy: Volume) -> Iterator[ProblemView]:
    """Yield a warning for each service whose `when_lost: restore` can't act because of a host folder or anonymous volume."""
    if is_folder(copy.name):
        why = "is never restored automatically"
        then = "use a named volume in its place, or set `x-stackd: {volumes: {host_folders: synced}}` if every node has it"
    elif copy.target and not (copy.backup and copy.backup.at):
        why, then = "has no backup yet", f"run `stackd volume backup {copy_arguments(view, copy)}`"
    else:
        return
    names = {one.service for one in users_of(view, copy, pinned=True)}
    for service in filter(None, map(view.service_named, sorted(names))):
        if service.settings.when_lost is WhenLost.RESTORE:
            yield ProblemView(
                level=KNOW,
                kind="warning",
                subject=service.name,
                stack=service.stack,
                what=f"{service.name} would wait for {copy.hostname} despite `when_lost: restore`",
                why=f"its {describe_data(copy)} {why}",
                next=then,
            )


def _confirmation(view: View, copy: Volume) -> str:
    return f"`stackd volume abandon {copy_arguments(view, copy)} --to {node_argument(view, copy.node_id)}`"
