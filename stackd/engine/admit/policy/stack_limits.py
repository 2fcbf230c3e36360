"""Admission check that a user who is limited to some stacks changes and uses nothing outside of them.

The check looks at the records that a command has written, so it doesn't depend on the kind of command or on its entry point.
Whatever one of the user's stacks uses already stays usable, which is how an admin shares a network or secret with them.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from functools import cached_property

from stackd.engine.admit.inputs import Violation
from stackd.engine.admit.policy.service_uses import Use, UseKind, dns_names_of, middleware_uses, middlewares_of, uses_of
from stackd.engine.admit.references import find_object
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import RowChange
from stackd.engine.state.limited_access import LimitedAccess
from stackd.engine.state.model import Config, Network, Row, Secret, Service, Stack
from stackd.engine.state.routes.lookups import cluster_middlewares, label_routing, routes_of
from stackd.engine.state.sources.ownership import is_preview
from stackd.engine.state.view import View
from stackd.spec.stack import ExternalKind

CODE = "policy.limit"

_NAME_HINT = "prefix each name with one of the user's stack names and an underscore, or ask an admin to make the change"
_SHARE_HINT = (
    "use a name that starts with {stack}_, or ask an admin to share the object by deploying a user's stack that uses it"
)
_HINTS = {
    UseKind.HOST: "use another host name, or ask an admin to add it to the user's `--hosts`",
    UseKind.NETWORK_OWNER: "name a service of the same stack",
    UseKind.BACKUP_COMMAND: "another stack mounts the volume too, so ask an admin to deploy the stack once with this command",
    UseKind.STORAGE: "ask an admin to deploy the stack once with this volume",
    UseKind.MAC_ADDRESS: "remove the MAC address, or ask an admin to deploy the stack once with it",
    UseKind.RULE: "use x-stackd.route, or a rule that names its hosts with Host(`NAME`)",
    UseKind.MIDDLEWARE: "define the middleware in the stack's own labels",
    UseKind.AUTH_HOST: "use a service of the user's stacks, or a middleware in the cluster's settings",
}


def check_stack_limit(access: LimitedAccess, user: str, changes: Sequence[RowChange], *, hint: str = "") -> None:
    """Raise Refusal if a user who is limited to some stacks has made `changes` outside of those stacks.

    `hint` replaces the hints, which are written for users.
    """
    limited = f"{user} is limited to the stacks {access.limit}"
    for before, after in changes:
        if what := _foreign_change(access, before, after):
            raise Refusal(CODE, f"cannot {what}: {limited}", hint or _NAME_HINT)
    violations = tuple(_ServiceCheck(access, changes).violations(limited, hint))
    if violations:
        first, more = violations[0], len(violations) - 1
        raise Refusal(CODE, f"{first.message} (and {more} more)" if more else first.message, first.hint, violations)


def _foreign_change(access: LimitedAccess, before: Row | None, after: Row | None) -> str:
    """Describe a change to a record outside the stacks that the user is limited to, or return "" if the change is permitted."""
    covers = access.limit.covers
    for row in filter(None, (before, after)):
        action = f"{'change' if before else 'create'} the {type(row).__name__.lower()}"
        match row:
            case Stack():
                is_own = covers(row.name)
            case Service():
                is_own = covers(row.stack) and (before is not None or _is_free_name(access, row))
            case Network() | Config() | Secret():
                is_own = access.owns_object(row) and (before is not None or access.owns_name(row.name))
            case _:
                continue
        if not is_own:
            return f'{action} "{row.name}"'
    return ""


def _is_free_name(access: LimitedAccess, service: Service) -> bool:
    """Return True if a new service's name can't be mistaken for that of another stack's service."""
    is_taken = any(other.name == service.name for other in access.other_services)
    is_generated = service.one_off is not None
    return not is_taken and (is_generated or service.name == service.stack or access.owns_name(service.name))


class _ServiceCheck:
    """Finds the networks, secrets and other objects that a command's services newly use, but that are outside the stacks which
    the user is limited to.
    """

    def __init__(self, access: LimitedAccess, changes: Sequence[RowChange]) -> None:
        self._access = access
        self._view = access.view
        self._written = [after for _, after in changes if isinstance(after, Service) and not after.removing]
        self._replaced = [before for before, _ in changes if isinstance(before, Service)]

    def violations(self, limited: str, common_hint: str) -> Iterator[Violation]:
        for service in self._written:
            for what, hint, key in dict.fromkeys(self._problems(service.submitted)):
                yield Violation(
                    code=CODE,
                    message=f"{service.name} may not {what}: {limited}",
                    hint=common_hint or hint.format(stack=service.stack),
                    stack=service.stack,
                    key=f"services.{service.name.removeprefix(f'{service.stack}_')}.{key}".rstrip("."),
                )

    def _problems(self, service: Service) -> Iterator[tuple[str, str, str]]:
        """Yield the action, the hint and the stack file key for each use of an object outside the user's permitted stacks."""
        view = self._view
        for use in uses_of(view, service):
            if not (self._is_held(use) or self._may_use(service, use)):
                yield f'use the {use.kind} "{use.name}"', _HINTS.get(use.kind, _SHARE_HINT), use.key
        earlier = [one for one in self._before if one.stack == service.stack]
        offers = ((UseKind.MIDDLEWARE, middlewares_of, "deploy.labels"), (UseKind.AUTH_HOST, dns_names_of, ""))
        for kind, names_of, key in offers:
            for name in sorted(names_of(view, service).difference(*(names_of(view, one) for one in earlier))):
                if (kind, name) in self._wanted_by_others:
                    yield f'provide the {kind} "{name}", which other stacks refer to', "choose another name", key
        for name, network in sorted(_task_names(view, service).difference(*(_task_names(view, one) for one in earlier))):
            if not self._is_shared(network):
                continue
            if name.removeprefix("tasks.").partition(".")[0] in self._full_names_of_others:
                yield f'answer to "{name}", which is the name of another stack\'s service', "choose another name", "networks"
            elif "." in name and not (self._access.limit.covers_host(name) or is_preview(view, service.stack)):
                yield f'answer to the host name "{name}" on the network {network}', _HINTS[UseKind.HOST], "networks"

    def _is_shared(self, network: str) -> bool:
        """Return True if other users' tasks are on a network, or may join it."""
        row = self._view.networks.get(network)
        return row is not None and (not self._access.owns_object(row) or self._access.is_used_by_others(row))

    @cached_property
    def _full_names_of_others(self) -> set[str]:
        """Return the names that no alias may have. stackd's resolver would ignore such an alias, but Docker's would not."""
        return {one.name.lower() for one in self._access.other_services if one.stack not in ("", one.name)}

    def _is_held(self, use: Use) -> bool:
        """Return True if the user's stacks already used this object before the command. That does not count for a host name
        which other users' stacks also serve.
        """
        return use.target in self._held and not (use.kind is UseKind.HOST and self._is_served_by_others(use.name))

    def _may_use(self, service: Service, use: Use) -> bool:
        access, view = self._access, self._view
        match use.kind:
            case UseKind.NETWORK | UseKind.CONFIG | UseKind.SECRET:
                row = find_object(view, ExternalKind(use.kind.value), use.name)
                row = row or find_object(view, ExternalKind(use.kind.value), f"{service.stack}_{use.name}")
                return access.owns_name(use.name) if row is None else access.owns_object(row)
            case UseKind.NETWORK_OWNER:
                return access.owns_service(use.name)
            case UseKind.VOLUME:
                head = use.name.partition("{{")[0]
                return access.owns_name(head) and not any(access.claims_of_others.on_volume(use.name))
            case UseKind.BACKUP_COMMAND:
                return not any(access.claims_of_others.on_volume(use.name))
            case UseKind.HOST if self._is_served_by_others(use.name):
                earlier = (one for one in self._before if one.stack == service.stack)
                return _paths(view, service, use.name) <= set().union(*(_paths(view, one, use.name) for one in earlier))
            case UseKind.HOST:
                return access.limit.covers_host(use.name)
            case UseKind.MIDDLEWARE:
                own = view.services_of_stack(service.stack)
                return use.name in cluster_middlewares(view) or any(use.name in middlewares_of(view, one) for one in own)
            case UseKind.AUTH_HOST:
                return any(use.name in dns_names_of(view, one) for one in view.services_of_stack(service.stack))
            case UseKind.STORAGE | UseKind.RULE | UseKind.MAC_ADDRESS:
                return False

    def _is_served_by_others(self, host: str) -> bool:
        """Return True if another stack has an HTTP route for this host name or, if it is a wildcard, for a name that it
        matches.
        """
        claims = self._access.claims_of_others.on_host(host)
        return any(host.startswith("*.") or claim.route.host == host for claim in claims)

    @cached_property
    def _before(self) -> list[Service]:
        """Return the current and pending versions of the user's services as they were before the command."""
        written = {service.id for service in self._written}
        untouched = (service for service in self._access.own_services if service.id not in written)
        return [one for service in (*untouched, *self._replaced) for one in dict.fromkeys((service, service.submitted))]

    @cached_property
    def _held(self) -> set[object]:
        return {use.target for service in self._before for use in uses_of(self._view, service)}

    @cached_property
    def _wanted_by_others(self) -> set[tuple[UseKind, str]]:
        """Return the names of the proxy middlewares and authentication services that other users' HTTP routes look up outside
        their own stack.
        """
        view, others = self._view, self._access.other_services
        provided = {(one.stack, UseKind.MIDDLEWARE, name) for one in others for name in middlewares_of(view, one)}
        provided |= {(one.stack, UseKind.AUTH_HOST, name) for one in others for name in dns_names_of(view, one)}
        uses = [use for one in others for use in uses_of(view, one) if (one.stack, use.kind, use.name) not in provided]
        uses += (use for middleware in cluster_middlewares(view).values() for use in middleware_uses(middleware))
        return {(use.kind, use.name) for use in uses}


def _task_names(view: View, service: Service) -> set[tuple[str, str]]:
    """Return the aliases of a service and the host name of its tasks, each with its network. Templates are not in DNS."""
    if (row := view.specs.get(service.spec)) is None:
        return set()
    names = ((name, one.network) for one in row.spec.networks for name in (*one.aliases, row.spec.container.hostname))
    return {(name.lower(), network) for name, network in names if "{{" not in name}


def _paths(view: View, service: Service, host: str) -> set[str]:
    routes = (*routes_of(view, service), *label_routing(view, service).routes)
    return {route.path for route in routes if route.host == host}
