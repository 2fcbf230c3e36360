"""Removes stacks and services, for `stackd stack rm` and `stackd service rm`. Pruning and previews also call `drop_stack`.

A removed service frees its name at once, and its record is deleted after its last task.
"""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.admit.commands.releases.records import end_releases
from stackd.engine.admit.commands.services.rescues import record_rescue
from stackd.engine.admit.commands.services.stack_objects import drop_objects_of
from stackd.engine.admit.commands.services.updates import drop_service
from stackd.engine.admit.inputs import Applied, RemoveService, RemoveStack
from stackd.engine.admit.refusal import check_not_owned, service_of, stack_of
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Stack
from stackd.engine.state.values import Principal


def remove_stack(draft: Draft, dirty: Dirty, given: RemoveStack) -> Applied:
    """Remove a stack with all its services, including the jobs that a deployment has removed and left to finish."""
    check_not_owned(draft, given.name, override=given.override)
    # `iteration` marks a job, and `keeps_serving` a removed service whose tasks may still run.
    finishing = [service for service in draft.services_of_stack(given.name) if service.iteration and service.keeps_serving]
    for job in finishing:
        dirty.mark([job.id])
        # Services of other stacks may wait for the job. Mark them first, because `mark_dependents` reads `keeps_serving`.
        dirty.mark_dependents(draft, job.id)
        draft.put(replace(job, keeps_serving=False))
        draft.event("job.stopping", job.name, "its stack was removed manually", stack=job.stack, principal=given.principal)
    # A pruned stack has no record any more, although its migration may still run. Stopping that job is no error.
    has_only_jobs_left = bool(finishing) and given.name not in draft.stacks
    if not has_only_jobs_left:
        drop_stack(draft, dirty, stack_of(draft, given.name), "removed manually", given.principal)
    return Applied(changed=True, version=draft.next_version)


def remove_service(draft: Draft, dirty: Dirty, given: RemoveService) -> Applied:
    """Remove a service.

    Removing a stack's last service also removes its networks, configs and secrets, unless a GitOps source owns the stack and
    will restore it, or the command has `keeps_objects`, which the Docker API sets. The stack record stays, so that removing
    the stack afterwards succeeds.
    """
    service = service_of(draft, given.name)
    if service.one_off is None:  # no source defines a one-off command
        check_not_owned(draft, service.stack, override=given.override)
        record_rescue(draft, service.name)
    drop_service(draft, dirty, service, "removed manually")
    draft.event("service.removing", service.name, "removed manually", stack=service.stack, principal=given.principal)
    stack = draft.stacks.get(service.stack)
    is_empty = all(other.removing for other in draft.services_of_stack(service.stack))
    is_manual = stack is not None and not stack.owner.source
    if is_empty and is_manual and not given.keeps_objects:
        drop_objects_of(draft, dirty, service.stack)
    return Applied(changed=True, version=draft.next_version)


def drop_stack(draft: Draft, dirty: Dirty, stack: Stack, why: str, principal: Principal) -> None:
    """Remove a stack with its services, networks, configs and secrets. Only a preview also loses its named volumes."""
    for service in (*draft.services_of_stack(stack.name), *draft.one_offs_of_stack(stack.name)):
        if not service.removing:
            drop_service(draft, dirty, service, why)
    drop_objects_of(draft, dirty, stack.name)
    if stack.preview is not None:
        copies = [copy for name in stack.preview.volumes for copy in draft.copies_of(name)]
        for copy in copies:
            draft.put(replace(copy, discarded=True))
            dirty.garbage = True
    end_releases(draft, stack)
    draft.delete(Stack, stack.name)
    draft.event("stack.removed", stack.name, why, stack=stack.name, principal=principal)
