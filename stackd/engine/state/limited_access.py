"""Ownership of networks, configs, secrets and volumes, for a user who is limited to some stacks. It is derived from the state.

An object of a stack belongs to that stack. A volume, or an object that was created manually, belongs to the user if its name
starts with that of one of the user's stacks (`shop_data`) and no other stack uses it. So does a host folder that the user
mounts or is allowed, unless it is another stack's data. Everything else belongs to others.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property

from stackd.engine.state.host_policy import is_within
from stackd.engine.state.model import Config, Network, Secret, Service
from stackd.engine.state.sources.ownership import Claims, source_of, versions_of
from stackd.engine.state.sources.progress import stacks_of_source
from stackd.engine.state.status import Volume
from stackd.engine.state.values import Principal, PrincipalKind, PushedImage, UserRole
from stackd.engine.state.values.user_limits import StackLimit
from stackd.engine.state.view import View
from stackd.engine.state.volumes.persistent_volumes import is_folder, writable_folders
from stackd.engine.state.volumes.slot_volumes import is_slot_of

NamedObject = Network | Config | Secret


def limit_of(view: View, principal: Principal) -> StackLimit | None:
    """Return the stacks that a user's access is restricted to, or None if the caller may access all stacks."""
    user = view.users.get(principal.name) if principal.kind is PrincipalKind.CERTIFICATE else None
    return user.limit if user is not None else None


def limited_deployers(view: View, stack: str) -> tuple[str, ...]:
    """Return the names of the limited users who can change a stack."""
    users = (user for user in view.users.values() if user.role is not UserRole.VIEWER)
    return tuple(sorted(user.name for user in users if user.limit is not None and user.limit.covers(stack)))


def limits_of_authors(view: View, stack: str) -> list[StackLimit]:
    """Return the limits of the users who may have written a stack's settings. In a source's stack, that takes an override."""
    if source_of(view, stack) and not any(service.override for service in view.services_of_stack(stack)):
        return []
    limits = (user.limit for user in view.users.values() if user.role is not UserRole.VIEWER)
    return [limit for limit in limits if limit is not None and limit.covers(stack)]


class LimitedAccess:
    """Determines which objects belong to a user whose access is restricted to some stacks, for one version of the cluster
    state.
    """

    def __init__(self, view: View, limit: StackLimit) -> None:
        self.view = view
        self.limit = limit

    def owns_name(self, name: str) -> bool:
        """Return True if a name has the form `STACK_...` for one of the user's stacks. If it fits several existing stacks,
        such as `shop` and `shop_admin`, the longest one decides.
        """
        prefixes = [name[:at] for at in reversed(range(len(name))) if name[at] == "_"]
        existing = next((prefix for prefix in prefixes if prefix in self.view.stacks), None)
        return any(map(self.limit.covers, prefixes if existing is None else [existing]))

    def owns_object(self, row: NamedObject) -> bool:
        """Return True if the user may use, change and remove a network, config or secret."""
        if row.stack:
            return self.limit.covers(row.stack)
        return self.owns_name(row.name) and not self.is_used_by_others(row)

    def is_used_by_others(self, row: NamedObject) -> bool:
        """Return True if a service outside the user's stacks uses a network, config or secret."""
        return (type(row), row.name) in self._objects_of_others

    def sees_object(self, row: NamedObject) -> bool:
        """Return True if a network, config or secret belongs to the user, or is used by one of the user's stacks."""
        return self.owns_object(row) or (type(row), row.name) in self._own_objects

    def owns_volume(self, name: str) -> bool:
        """Return True if the user may mount, restore and remove a volume. `name` may be a template."""
        if is_folder(name):
            return self._owns_folder(name)
        if any(self.claims_of_others.on_volume(name)):
            return False
        is_mounted = any(
            claim.name == name or is_slot_of(name, claim.name, claim.service) for claim in self._own_claims.on_volume(name)
        )
        return is_mounted or self.owns_name(name.partition("{{")[0])

    def _owns_folder(self, path: str) -> bool:
        holders = {holder.service for copy in self.view.copies_of(path) for holder in copy.holders}
        if path in self._folders_of_others or not all(self.owns_service(name) or self.owns_name(name) for name in holders):
            return False
        return path in self._own_folders or any(is_within(path, allowed) for allowed in self.limit.allowed)

    def sees_copy(self, copy: Volume) -> bool:
        """Return True if the user may list and back up a copy. Other stacks may have a host folder of the same path."""
        if is_folder(copy.name) and any(self.owns_service(holder.service) for holder in copy.holders):
            return True
        return self.owns_volume(copy.name)

    def sees_volume(self, name: str, node: str = "") -> bool:
        """Return True if a volume is the user's, or if the user sees a copy of it, on `node` if that is given."""
        copies = (copy for copy in self.view.copies_of(name) if node in ("", copy.node_id, copy.hostname))
        return self.owns_volume(name) or any(map(self.sees_copy, copies))

    def owns_service(self, name: str) -> bool:
        """Return True if the service with this name is in one of the user's stacks."""
        service = self.view.service_named(name)
        return service is not None and self.limit.covers(service.stack)

    def owns_source(self, name: str) -> bool:
        """Return True if a git source has deployed stacks, and these and all that still wait are the user's."""
        if not name:
            return False
        has_deployed = any(stack.owner.source == name for stack in self.view.stacks.values())
        return has_deployed and all(map(self.limit.covers, stacks_of_source(self.view, name)))

    def shares_source(self, name: str) -> bool:
        """Return True if a source has one of the user's stacks."""
        return any(map(self.limit.covers, stacks_of_source(self.view, name)))

    def has_pushed(self, image: PushedImage) -> bool:
        """Return True if an image was uploaded to the cluster for use by all of the user's stacks, either by this user or by
        one who may access more stacks.
        """
        return set(self.limit.stacks) <= set(image.stacks)

    @cached_property
    def own_services(self) -> list[Service]:
        """Return the services in the user's stacks."""
        return [service for service in self.view.services.values() if self.limit.covers(service.stack)]

    @cached_property
    def other_services(self) -> list[Service]:
        """Return the services outside the user's stacks, once for each version that they run or may switch to automatically:
        the current one, a queued update or a rollback target.
        """
        others = (service for service in self.view.services.values() if not self.limit.covers(service.stack))
        return [version for service in others for version in versions_of(self.view, service)]

    @cached_property
    def claims_of_others(self) -> Claims:
        """Return the volumes and host names that the services outside the user's stacks use."""
        return Claims(self.view, self.other_services)

    @cached_property
    def _own_claims(self) -> Claims:
        return Claims(self.view, self.own_services)

    @cached_property
    def _own_folders(self) -> set[str]:
        return self._folders_written_by(self.own_services)

    @cached_property
    def _folders_of_others(self) -> set[str]:
        return self._folders_written_by(self.other_services)

    def _folders_written_by(self, services: Iterable[Service]) -> set[str]:
        rows = filter(None, (self.view.specs.get(service.spec) for service in services))
        return {path for row in rows for path in writable_folders(row.spec)}

    @cached_property
    def _own_objects(self) -> set[tuple[type, str]]:
        return self._objects_used_by(service.submitted for service in self.own_services)

    @cached_property
    def _objects_of_others(self) -> set[tuple[type, str]]:
        return self._objects_used_by(self.other_services)

    def _objects_used_by(self, services: Iterable[Service]) -> set[tuple[type, str]]:
        used: set[tuple[type, str]] = set()
        for service in services:
            used.update((Secret, name) for route in service.settings.routes for name in (route.tls, route.users))
            if (row := self.view.specs.get(service.spec)) is not None:
                used.update((Network, one.network) for one in row.spec.networks)
                used.update((Config, one.source) for one in row.spec.container.configs)
                used.update((Secret, one.source) for one in row.spec.container.secrets)
        return used
