"""Removal of stacks and services. A removed service frees its name at once; its record is deleted after its last task."""

from __future__ import annotations

import msgspec

from stackd.engine.admit.commands.releases.records import end_releases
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
    finishing = [row for row in draft.services_of_stack(given.name) if row.iteration and row.keeps_serving]
    for job in finishing:
        dirty.mark([job.id])
        dirty.mark_dependents(draft, job.id)  # its successor is found only while it still waits
        draft.put(msgspec.structs.replace(job, keeps_serving=False))
        draft.event("job.stopping", job.name, "its stack was removed manually", stack=job.stack, principal=given.principal)
    if given.name in draft.stacks or not finishing:
        drop_stack(draft, dirty, stack_of(draft, given.name), "removed manually", given.principal)
    return Applied(changed=True, version=draft.next_version)


def remove_service(draft: Draft, dirty: Dirty, given: RemoveService) -> Applied:
    """Remove a service.

    Removing a stack's last service also removes its networks, configs and secrets, unless a GitOps source owns the stack and
    will restore it. The stack record stays, so that removing the stack afterwards succeeds.
    """
    service = service_of(draft, given.name)
    if service.one_off is None:  # no source defines a one-off command
        check_not_owned(draft, service.stack, override=given.override)
    drop_service(draft, dirty, service, "removed manually")
    draft.event("service.removing", service.name, "removed manually", stack=service.stack, principal=given.principal)
    stack = draft.stacks.get(service.stack)
    is_empty = all(other.removing for other in draft.services_of_stack(service.stack))
    if stack is not None and is_empty and not stack.owner.source and not given.keeps_objects:
        drop_objects_of(draft, dirty, stack.name)
    return Applied(changed=True, version=draft.next_version)


def drop_stack(draft: Draft, dirty: Dirty, stack: Stack, why: str, principal: Principal) -> None:
    for service in (*draft.services_of_stack(stack.name), *draft.one_offs_of_stack(stack.name)):
        if not service.removing:
            drop_service(draft, dirty, service, why)
    drop_objects_of(draft, dirty, stack.name)
    for copy in [copy for name in (stack.preview.volumes if stack.preview else ()) for copy in draft.copies_of(name)]:
        draft.put(msgspec.structs.replace(copy, discarded=True))
        dirty.garbage = True
    end_releases(draft, stack)
    draft.delete(Stack, stack.name)
    draft.event("stack.removed", stack.name, why, stack=stack.name, principal=principal)
