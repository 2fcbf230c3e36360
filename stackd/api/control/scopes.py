"""Access rules of the Control service's methods for users who are limited to some stacks. `api.rpc.scope` explains such rules,
and has those that several methods share.
"""

from __future__ import annotations

from typing import Any

from stackd.api.rpc.scope import Scope, Targets, present
from stackd.spec.stack import ExternalKind


def _deployment(request: Any) -> Targets:
    """Return the stacks that an `ApplyRequest` or `PlanRequest` changes, to check them against the caller's permitted stacks.
    The objects that those stacks use are checked later, when the leader validates the deployment.
    """
    return Targets(
        stacks=tuple(stack.name for stack in request.stacks),
        decrypts=any(secret.encrypted for stack in request.stacks for secret in stack.secrets),
        refused="take over the volumes of running containers" if getattr(request, "homes", ()) else "",
    )


def _sync(request: Any) -> Targets:
    """Return the git source that a `SyncRequest` names, to check it against the caller's permitted stacks. Approvals are
    refused, because they could affect stacks that the source doesn't own yet.
    """
    if not request.source:
        return Targets(refused="sync all sources at once")
    approves = request.approve_prune or request.adopt or request.abandon_volumes
    return Targets(
        shared_sources=(request.source,), refused="approve a git source's removal or takeover of stacks" if approves else ""
    )


def _object(request: Any) -> Targets:
    return Targets(objects=((request.kind, request.name),))


def _docker_read(request: Any) -> Targets:
    """Return the access check for a Docker API read by a user who is limited to some stacks. Supported reads need none, because
    the leader answers them from a copy of the state that has only the caller's stacks.
    """
    match request.path:
        case ("info" | "services" | "tasks" | "containers" | "networks" | "configs" | "secrets" | "distribution", *_):
            return Targets()
        case _:
            return _docker_refusal(request)


def _docker_write(request: Any) -> Targets:
    """Return the objects that a Docker API write changes, to check them against the caller's permitted stacks. What a new
    object uses is checked later, when the leader validates the change.
    """
    match request.method, request.path:
        case "POST", ("services" | "networks" | "configs" | "secrets", "create"):
            return Targets()
        case ("POST", ("services", name, "update")) | ("DELETE", ("services", name)):
            return Targets(services=(name,))
        case ("POST", ("configs" | "secrets" as table, name, "update")) | (
            "DELETE",
            ("networks" | "configs" | "secrets" as table, name),
        ):
            return Targets(objects=((ExternalKind(table.removesuffix("s")), name),))
        case _:
            return _docker_refusal(request)


def _docker_refusal(request: Any) -> Targets:
    return Targets(refused=f"request /{'/'.join(request.path)[:100]}, which is not specific to a stack")


DOCKER_READ = Scope(_docker_read)
DOCKER_WRITE = Scope(_docker_write)
DEPLOYMENT = Scope(_deployment)
SOURCE_SYNC = Scope(_sync, filtered=True)
LISTING = Scope(lambda request: Targets(stacks=present(request.stack), services=present(request.service)), filtered=True)
STACKS_AND_SERVICES = Scope(lambda request: Targets(stacks=request.stacks, services=request.services), filtered=True)
STACK_EVENTS = Scope(lambda request: Targets(stacks=present(request.stack)), filtered=True)
NAMED_OBJECT = Scope(_object)
OBJECT_USERS = Scope(_object, filtered=True)
NAMED_CONFIG = Scope(lambda request: Targets(objects=((ExternalKind.CONFIG, request.name),)))
NAMED_VOLUME = Scope(lambda request: Targets(volumes=(request.name,)))
VOLUME_BACKUPS = Scope(lambda request: Targets(volumes=(request.volume, *present(getattr(request, "name", "")))))
VISIBLE_VOLUME = Scope(lambda request: Targets(shared_volumes=(request.volume,)))
