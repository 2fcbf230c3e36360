"""Checks that a user who is restricted to some stacks names only objects of those stacks in a request (`api.rpc.scope`)."""

from __future__ import annotations

from collections.abc import Iterator

from stackd.api.rpc.scope import Targets
from stackd.base.errors import NotFound, Refused
from stackd.engine.state.limited_access import LimitedAccess, NamedObject
from stackd.engine.state.model import Service
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.spec.stack import ExternalKind


def outside_limit(user: str, limit: StackLimit, action: str, hint: str = "") -> Refused:
    """Return the access-denied error for an action outside the stacks that a user is restricted to."""
    message = f"{user} may not {action}: the user is limited to the stacks {limit}"
    return Refused("api.access.denied", message, hint=hint or "use another token, or ask a cluster admin for access")


def check_targets(access: LimitedAccess, user: str, targets: Targets) -> None:
    """Raise Refused("api.access.denied") unless everything that a request names belongs to the stacks that the user is
    restricted to.
    """
    keys = access.view.cluster.environment_keys if access.view.cluster is not None else ()
    if targets.decrypts and not (
        access.limit.decrypts or any(user in one.users for one in keys)
    ):  # decryption checks which key
        hint = (
            f"ask an admin to run `stackd secret bind ENVIRONMENT --user {user}`, or to add `--decrypt` for the cluster's key"
        )
        raise outside_limit(user, access.limit, "use files that are encrypted for the cluster", hint)
    for action in _refused_actions(access, targets):
        raise outside_limit(user, access.limit, action)


def check_services_exist(access: LimitedAccess, targets: Targets) -> None:
    """Raise NotFound("service.unknown") if a request names an unknown service. The handler's own error could suggest the
    services of other stacks.
    """
    for name in targets.services:
        if not _services_meant_by(access.view, name):
            meant = next((one.name for one in access.own_services if one.name == f"{one.stack}_{name}"), "")
            hint = f'did you mean "{meant}"?' if meant else "run `stackd service ls` to list the services"
            raise NotFound("service.unknown", f'no service named "{name}"', hint=hint)


def _refused_actions(access: LimitedAccess, targets: Targets) -> Iterator[str]:
    view, covers = access.view, access.limit.covers
    if targets.refused:
        yield targets.refused
    yield from (f'access the stack "{name}"' for name in targets.stacks if not covers(name))
    yield from (f'access the volume "{name}"' for name in targets.volumes if not access.owns_volume(name))
    yield from (f'access the volume "{name}"' for name in targets.shared_volumes if not access.sees_volume(name))
    yield from (f'access the source "{name}"' for name in targets.sources if not access.owns_source(name))
    yield from (f'access the source "{name}"' for name in targets.shared_sources if not access.shares_source(name))
    for name in targets.services:
        if not all(covers(service.stack) for service in _services_meant_by(view, name)):
            yield f'access the service "{name}"'
    for kind, name in targets.objects:
        if not all(map(access.owns_object, _objects_meant_by(view, kind, name))):
            yield f'access the {kind} "{name}"'


def _services_meant_by(view: View, name: str) -> list[Service]:
    """Return every service that `name` could refer to in any RPC: by its name or ID, by a prefix of its ID, or by the name or
    ID prefix of one of its tasks.
    """
    if exact := [service for service in (view.service_named(name), view.services.get(name)) if service is not None]:
        return exact
    ids = {task.service_id for task in view.tasks.values() if task.id.startswith(name)}
    return [
        service
        for service in (view.services.values() if name else ())
        if service.id in ids or service.id.startswith(name) or f"{name.lower()}.".startswith(f"{service.name.lower()}.")
    ]


def _objects_meant_by(view: View, kind: ExternalKind, name: str) -> list[NamedObject]:
    """Return every network, config or secret that `name` could refer to in any RPC."""
    files = view.configs if kind is ExternalKind.CONFIG else view.secrets
    rows: list[NamedObject] = [*view.networks.values()] if kind is ExternalKind.NETWORK else [*files.values()]
    exact = [row for row in rows if name.lower() in (row.name.lower(), row.id)]
    return exact or [row for row in rows if row.id.startswith(name)]
