"""Stores the executor for the specs of a service that name none.

A new service runs its image. A service whose stored default is the host keeps it for as long as its specs name no executor, and
for a return to such a spec, because its image may not contain its command.
"""

from __future__ import annotations

from collections.abc import Callable

from msgspec.structs import replace

from stackd.engine.admit.inputs import Applied, CreateService, DeployRevision, Input, RestoreStacks, SetSpec
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.host_policy import HOST
from stackd.engine.state.model import Service
from stackd.engine.state.services.executor_choice import chosen_executor, has_command
from stackd.engine.state.view import View
from stackd.spec.stack import CONTAINER, DOCKER


def with_default_executors(draft: Draft, dirty: Dirty, given: Input, apply: Callable[[], Applied]) -> Applied:
    """Apply a command or report, then store the default executor of each service that it has submitted."""
    if not isinstance(given, DeployRevision | CreateService | SetSpec):
        return apply()
    before = {service.name: service for service in _services_named_by(draft, given)}
    applied = apply()
    if not applied.changed:
        return applied
    for service in _services_named_by(draft, given):
        executor = _choose(draft, service, before.get(service.name), is_rollback=isinstance(given, RestoreStacks))
        if executor != service.default_executor:
            draft.put(replace(service, default_executor=executor))
            dirty.mark([service.id])
    return applied


def _services_named_by(view: View, given: DeployRevision | CreateService | SetSpec) -> list[Service]:
    if isinstance(given, DeployRevision):
        return [service for stack in given.stacks for service in view.services_of_stack(stack.name) if not service.removing]
    service = view.service_named(given.name)
    return [] if service is None else [service]


def _choose(view: View, service: Service, before: Service | None, *, is_rollback: bool) -> str:
    """Return the default executor of a service that was just submitted. `before` is the service that had its name."""
    if before is None:
        return CONTAINER
    old = view.specs.get(before.submitted.spec)
    new = view.specs.get(service.submitted.spec)
    if old is None or new is None or new.spec.executor or not has_command(new.spec):
        return before.default_executor
    if HOST not in service.allowed and chosen_executor(before.submitted, old.spec) in (CONTAINER, DOCKER):
        return CONTAINER  # only a user with the `host` permission may move a command to the host
    is_return = is_rollback or (before.previous is not None and before.previous.spec == new.digest)
    if old.spec.executor and not is_return:
        return CONTAINER
    return before.default_executor
