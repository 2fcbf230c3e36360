"""Choice of the executor for services whose spec names none.

A new service runs its image. It runs its command directly on the host, without an image, only where that is unambiguous: its
owner has the `host` permission, and no node has Docker. The choice is stored, and kept through later changes.

The choice is open (PER_NODE) for services from releases that did not store it, and while no node has registered. It is made
when the upgrade completes or the first node registers, unless nodes with and without Docker could both run the service.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import cache, partial

import msgspec

from stackd.engine.admit.inputs import Applied, CreateService, DeployRevision, Input, RaiseLevel, RegisterNode, SetSpec
from stackd.engine.slots.slots import node_matches
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.host_policy import HOST
from stackd.engine.state.model import Service
from stackd.engine.state.services.executor_choice import PER_NODE, chosen_executor, has_command
from stackd.engine.state.status import NodeStatus
from stackd.engine.state.view import View
from stackd.spec.stack import CONTAINER, DOCKER, PROCESS


def with_default_executors(draft: Draft, dirty: Dirty, given: Input, apply: Callable[[], Applied]) -> Applied:
    """Apply a command or report, then store the default executor (container or host process) of each service whose default is
    decided by it.
    """
    match given:
        case DeployRevision() | CreateService() | SetSpec():
            before = {service.name: service for service in _services_named_by(draft, given)}
            applied = apply()
            new_default = cache(partial(_default_of_cluster, draft))  # it reads all nodes, and only new services need it
            for service in list(_services_named_by(draft, given)) if applied.changed else ():
                _store(draft, dirty, service, _choose(draft, service, before.get(service.name), new_default))
        case RaiseLevel() | RegisterNode():
            is_decisive = isinstance(given, RaiseLevel) or not any(map(_has_registered, draft.node_statuses.values()))
            applied = apply()
            for service in list(draft.services.values()) if is_decisive and applied.changed else ():
                _store(draft, dirty, service, service.default_executor or _observed_executor(draft, service))
        case _:
            return apply()
    return applied


def _services_named_by(view: View, given: DeployRevision | CreateService | SetSpec) -> Iterator[Service]:
    if isinstance(given, DeployRevision):
        yield from (one for stack in given.stacks for one in view.services_of_stack(stack.name) if not one.removing)
    elif (service := view.service_named(given.name)) is not None:
        yield service


def _choose(view: View, service: Service, before: Service | None, new_default: Callable[[], str]) -> str:
    """Return the default executor of a service that was just submitted. `before` is the service that had its name."""
    is_unrestricted = HOST in service.allowed
    if before is None:
        return new_default() if is_unrestricted and _may_use_node_files(view, service) else CONTAINER
    old, new = view.specs.get(before.submitted.spec), view.specs.get(service.submitted.spec)
    ran_image = old is not None and chosen_executor(before.submitted, old.spec) in (CONTAINER, DOCKER)
    uses_default = new is not None and not new.spec.executor and has_command(new.spec)
    return CONTAINER if ran_image and uses_default and not is_unrestricted else before.default_executor


def _default_of_cluster(view: View) -> str:
    """Return the default executor for a new service that is allowed to run directly on the host, without an image."""
    kinds = {_lacks_docker(status) for status in view.node_statuses.values() if _has_registered(status)}
    return CONTAINER if False in kinds else PROCESS if kinds else PER_NODE


def _observed_executor(view: View, service: Service) -> str:
    """Return the executor that matches how a service runs on the current nodes, for a service with no stored default
    executor.
    """
    row = view.specs.get(service.submitted.spec)
    if row is None or not _may_use_node_files(view, service):
        return CONTAINER
    default, spec = _default_of_cluster(view), row.spec
    fits = (_lacks_docker(status) and node_matches(view, spec, status.id) for status in view.node_statuses.values())
    return PER_NODE if default == CONTAINER and any(fits) else default


def _may_use_node_files(view: View, service: Service) -> bool:
    """Return True if a service could run directly on the host: it has a command, and its spec doesn't require the image."""
    row = view.specs.get(service.submitted.spec)
    return row is not None and has_command(row.spec) and row.spec.executor not in (CONTAINER, DOCKER)


def _has_registered(status: NodeStatus) -> bool:
    return bool(status.description.hostname)


def _lacks_docker(status: NodeStatus) -> bool:
    """Return True for a node with the process executor. A node whose Docker Engine is unreachable lists no executor."""
    return PROCESS in status.description.executors


def _store(draft: Draft, dirty: Dirty, service: Service, executor: str) -> None:
    if executor != service.default_executor:
        draft.put(msgspec.structs.replace(service, default_executor=executor))
        dirty.mark([service.id])
