"""Predicts what a change of labels or of the cluster file would take away. Blocks."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence

from stackd.api.control.plans import ShortfallView
from stackd.api.views import EntryPlanView
from stackd.engine.admit.inputs import Input
from stackd.engine.failure_forecast import working_tasks
from stackd.engine.forecast import forecast
from stackd.engine.slots.health import service_health
from stackd.engine.state.routes.lookups import has_ingress_node, routes_of
from stackd.engine.state.store import Store
from stackd.engine.state.values import ChangeAction, UserRole
from stackd.engine.state.view import View
from stackd.images.logins import registry_of
from stackd.spec.cluster_file.keys import BACKUP_TARGETS, NODES, REGISTRIES, SOURCES, USERS, key_of
from stackd.spec.stack import MountType, ServiceMode


def commit_losses(copy: Store, inputs: Sequence[Input], entries: Iterable[EntryPlanView]) -> list[str]:
    """Return the effects of a commit's changed `entries` that need `--approve-prune`. `copy` is modified."""
    keys = {one: key_of(one.path) for one in entries}
    removed = (one for one, key in keys.items() if key in (SOURCES, BACKUP_TARGETS) and one.action == ChangeAction.REMOVE)
    return [
        *(f"{one.path} would be removed" for one in removed),
        *(_access_losses(copy, inputs) if USERS in keys.values() or REGISTRIES in keys.values() else ()),
        *(label_losses(copy, inputs) if NODES in keys.values() else ()),
    ]


def _access_losses(state: Store, inputs: Sequence[Input]) -> Iterator[str]:
    """Describe the loss of the last admin, and of the registry logins that services still need after `inputs`."""
    before, after = state.view, forecast(state.fork(), inputs, state.view.now, ahead=False).view
    if (admins := _admins(before)) and admins.isdisjoint(
        _admins(after)
    ):  # a user that a commit adds has no admin's certificate
        yield f"none of the present admins would be left: {', '.join(sorted(admins))}"
    for registry in sorted(_logins(before) - _logins(after)):
        if user := min(_services_pulling_from(after, registry), default=""):
            yield f"registries.{registry} would be removed, but {user} pulls from it"


def _admins(view: View) -> set[str]:
    return {one.name for one in view.users.values() if one.role is UserRole.ADMIN}


def _logins(view: View) -> set[str]:
    return {one.registry for one in view.cluster.logins} if view.cluster is not None else set()


def _services_pulling_from(view: View, registry: str) -> Iterator[str]:
    for service in view.services.values():
        if not service.removing and (row := view.specs.get(service.submitted.spec)) is not None:
            mounted = (one.source for one in row.spec.container.mounts if one.type is MountType.IMAGE)
            if registry in map(registry_of, filter(None, (row.spec.container.image, *mounted))):
                yield service.name


def label_losses(copy: Store, inputs: Sequence[Input]) -> list[str]:
    """Describe the services that `inputs` would leave short, and the loss of the last entry node. `copy` is modified."""
    before = copy.fork()
    forecast(before, (), before.view.now)  # tasks that are still starting can be lost too
    after = forecast(copy, inputs, copy.view.now).view
    lines = [
        f"{one.service} would run {one.running} of {one.wanted} tasks: {one.reason}" for one in shortfalls(before.view, after)
    ]
    return [*lines, "no entry node would be left to serve the host names"] if loses_ingress(before.view, after) else lines


def shortfalls(before: View, after: View) -> Iterator[ShortfallView]:
    """Yield the services that lack tasks in `after`, and had more in `before`. A global service needs only one."""
    for service in sorted(after.services.values(), key=lambda one: one.name):
        if (old := before.service_named(service.name)) is not None and not (service.iteration or service.removing):
            is_global, running = service.settings.mode is ServiceMode.GLOBAL, working_tasks(after, service.id)
            wanted = 1 if is_global else service.settings.replicas
            if running < min(wanted, working_tasks(before, old.id)):
                reason = service_health(after, service).message or "no node can run it"
                yield ShortfallView(service=service.name, running=running, wanted=wanted, reason=reason)


def loses_ingress(before: View, after: View) -> bool:
    """Return True if `after` has routes, but no longer a node that serves them."""
    is_lost = has_ingress_node(before) and not has_ingress_node(after)
    return is_lost and any(routes_of(after, service) for service in after.services.values())
