"""Deployment of a stack's networks, configs and secrets, and checks of its external references.

A stack owns the objects that its file defines. Taking over an object from another stack or a user requires --adopt. Objects
that are no longer in the file are deleted once they are unused, and any stack can use them until then.
"""

from __future__ import annotations

from collections.abc import Iterable

import msgspec

from stackd.engine.admit.commands.services.objects import check_file, check_name, format_names, put_file, put_network
from stackd.engine.admit.inputs import DeployRevision
from stackd.engine.admit.policy.isolation import may_share
from stackd.engine.admit.policy.network_moves import hint_for_change
from stackd.engine.admit.references import NamedObject, delete_object, find_object, services_using, tasks_using
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Config, Network, Secret
from stackd.engine.state.model.manifest import FileManifest, StackManifest
from stackd.engine.state.networks.properties import PREDEFINED
from stackd.engine.state.sources.cluster_file_entries import declaration
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.sources.previews import origin_of_source
from stackd.engine.state.values.source_previews import OVERLAY_HINT
from stackd.engine.state.view import View
from stackd.spec.stack import External, ExternalKind, FileRef, NetworkSpec, TaskSpec


class StackObjects:
    """Creates, updates and removes the networks, configs and secrets of a stack during a deployment, so that they match its
    stack file.
    """

    def __init__(self, draft: Draft, dirty: Dirty, given: DeployRevision) -> None:
        self._draft = draft
        self._dirty = dirty
        self._given = given
        self.renewed: list[tuple[ExternalKind, str]] = []
        """The configs and secrets whose data this deployment changed. The services that use them need an update."""

    def put(self, stack: StackManifest) -> bool:
        """Create or update the networks, configs and secrets that a stack defines. Return True if anything was written."""
        wrote = False
        for spec in stack.networks:
            wrote = self._put_network(stack, spec) or wrote
        for kind, files in ((ExternalKind.CONFIG, stack.configs), (ExternalKind.SECRET, stack.secrets)):
            for file in files:
                wrote = self._put_file(stack, kind, file) or wrote
        return wrote

    def _put_network(self, stack: StackManifest, spec: NetworkSpec) -> bool:
        known = self._draft.networks.get(spec.name)
        if known is not None and known.stack == stack.name and known.spec == spec and not known.removing:
            return False  # fast path: usually only one of hundreds of stacks has changed
        if (
            known is not None
            and self._is_declared(ExternalKind.NETWORK, known)
            and _unlabelled(known.spec) == _unlabelled(spec)
        ):
            return False
        present = self._existing(stack, ExternalKind.NETWORK, spec.name)
        assert present is None or isinstance(present, Network)
        if present is None:
            put_network(self._draft, self._dirty, spec, stack.name)
            return True
        if _unlabelled(present.spec) != _unlabelled(spec):
            self._replace_network(stack, present, spec)
            return True
        return self._update(present, stack, spec=spec)

    def _replace_network(self, stack: StackManifest, present: Network, spec: NetworkSpec) -> None:
        """Recreate a network with a new spec. Raises Refusal if the existing network is in use."""
        users = services_using(self._draft, ExternalKind.NETWORK, spec.name)
        if users or tasks_using(self._draft, ExternalKind.NETWORK, spec.name):
            raise Refusal(
                "deploy.network.changed",
                f'cannot change network "{spec.name}" while it is used by {format_names(users) or "tasks"}',
                hint_for_change(self._draft, present, spec),
            )
        delete_object(self._draft, present)
        put_network(self._draft, self._dirty, spec, stack.name)

    def _put_file(self, stack: StackManifest, kind: ExternalKind, file: FileManifest) -> bool:
        check_file(self._draft, kind, file)
        known = find_object(self._draft, kind, file.name)
        if isinstance(known, Config | Secret) and self._is_declared(kind, known) and known.digest == file.digest:
            return False
        present = self._existing(stack, kind, file.name)
        if present is None:
            put_file(self._draft, kind, file, stack.name)
            return True
        fields = {name: getattr(file, name) for name in ("digest", "labels", "template")}
        if not isinstance(present, Network) and present.digest != file.digest:
            self.renewed.append((kind, file.name))
        if isinstance(present, Secret):
            fields |= {"driver": file.driver, "driver_options": file.driver_options}
        return self._update(present, stack, **fields)

    def _is_declared(self, kind: ExternalKind, row: NamedObject) -> bool:
        """Return True if the cluster file has an object. A stack may repeat its definition, as the releases from before it
        moved there do, to which a rollback returns.
        """
        return not row.stack and f"{kind}s.{row.name}" in dict(declaration(self._draft).owned)

    def _update(self, present: NamedObject, stack: StackManifest, **fields: object) -> bool:
        draft = self._draft
        wanted = msgspec.structs.replace(present, stack=stack.name, removing=False, **fields)
        if wanted == present:
            return False
        draft.put(msgspec.structs.replace(wanted, version=draft.next_version, updated_at=draft.now))
        return True

    def _existing(self, stack: StackManifest, kind: ExternalKind, name: str) -> NamedObject | None:
        """Return the network, config or secret with this name, or None. Raises Refusal if the stack may not take it over."""
        check_name(self._draft, kind, name)
        present = find_object(self._draft, kind, name)
        if present is None or present.stack == stack.name or self._given.adopt:
            return present
        if present.removing and self._may_revive(stack, kind, present):
            return present
        if present.stack and self._is_released_by(present.stack, kind, name):
            return present
        owner = f'stack "{present.stack}"' if present.stack else "no stack: it was created manually"
        if self._is_declared(kind, present):
            owner = "the cluster file"
        hint = "rename the network, config or secret"
        if origin_of_source(self._draft, stack.owner.source) is None:
            hint += ", reference it with `external: true`, or take it over with --adopt"
        raise Refusal("deploy.object.owned", f'{kind} "{name}" belongs to {owner}', hint)

    def _may_revive(self, stack: StackManifest, kind: ExternalKind, present: NamedObject) -> bool:
        """Return True if a stack may take over a network, config or secret that is marked for removal. It may not if another
        GitOps source owns it.
        """
        draft, given, source = self._draft, self._given, stack.owner.source
        if may_share(draft, given.principal, given.role, source=source):
            return True
        if present.stack in draft.stacks and source_of(draft, present.stack) == source:
            return True
        deployed = set(given.stack_names)
        users = filter(None, map(draft.service_named, services_using(draft, kind, present.name)))
        return all(user.stack in deployed or source_of(draft, user.stack) == source for user in users)

    def _is_released_by(self, owner: str, kind: ExternalKind, name: str) -> bool:
        """Return True if the same deployment removes the network, config or secret from the stack that owns it."""
        if owner in self._given.prune:
            return True
        other = next((one for one in self._given.stacks if one.name == owner), None)
        return other is not None and name not in listed_names(other, kind)

    def drop_unlisted(self, stack: StackManifest) -> bool:
        """Mark the networks, configs and secrets that the stack file no longer defines for removal. Return True if there were
        any.
        """
        gone: list[NamedObject] = []
        for kind in ExternalKind:
            if present := objects_of(self._draft, kind, stack.name):
                listed = listed_names(stack, kind)
                gone += (row for row in present if not row.removing and row.name not in listed)
        drop_objects(self._draft, self._dirty, gone)
        return bool(gone)


def _unlabelled(spec: NetworkSpec) -> NetworkSpec:
    return msgspec.structs.replace(spec, labels=())


def objects_of(view: View, kind: ExternalKind, stack: str) -> list[NamedObject]:
    """Return the networks, configs or secrets that a stack owns, including those marked for removal."""
    match kind:
        case ExternalKind.NETWORK:
            return list(view.networks_of_stack(stack))
        case ExternalKind.CONFIG:
            return list(view.configs_of_stack(stack))
        case ExternalKind.SECRET:
            return list(view.secrets_of_stack(stack))


def listed_names(stack: StackManifest, kind: ExternalKind) -> set[str]:
    """Return the names of the networks, configs or secrets that a stack defines."""
    match kind:
        case ExternalKind.NETWORK:
            return {spec.name for spec in stack.networks}
        case ExternalKind.CONFIG:
            return {file.name for file in stack.configs}
        case ExternalKind.SECRET:
            return {file.name for file in stack.secrets}


def drop_objects(draft: Draft, dirty: Dirty, rows: Iterable[NamedObject]) -> None:
    """Mark networks, configs or secrets for removal. They are deleted once they are unused."""
    for row in rows:
        draft.put(msgspec.structs.replace(row, removing=True))
        dirty.garbage = True


def drop_objects_of(draft: Draft, dirty: Dirty, stack: str) -> None:
    """Mark all networks, configs and secrets of a removed stack for removal."""
    drop_objects(draft, dirty, [row for kind in ExternalKind for row in objects_of(draft, kind, stack) if not row.removing])


def check_externals(view: View, stack: StackManifest) -> None:
    """Raise Refusal if a stack references an external network, config or secret that does not exist."""
    for external in stack.externals:
        if external.kind is ExternalKind.NETWORK and external.name in PREDEFINED:
            continue
        if find_object(view, external.kind, external.name) is None:
            arguments = external.name if external.kind is ExternalKind.NETWORK else f"{external.name} FILE"
            message = f'stack "{stack.name}" needs the {external.kind} "{external.name}", which is not in the cluster'
            hint = f"create it with `stackd {external.kind} create {arguments}`, or deploy the stack that defines it"
            if origin_of_source(view, stack.owner.source) is not None:
                hint = f"a preview must define its own; {OVERLAY_HINT}"
            elif suffixed := _name_with_suffix(view, stack.name, external):
                hint = (
                    f"to use {suffixed} of this environment, write that name; or, to keep the suffix off it, write "
                    f"`x-stackd: {{shared_names: [{external.name}]}}` in the stack that defines it"
                )
            raise Refusal("deploy.external.missing", message, hint)


def _name_with_suffix(view: View, stack: str, external: External) -> str:
    """Return the name that an object has got from a suffix which `stack` has too, or "". Only its own source follows that."""
    for suffix in sorted({other.suffix for other in view.stacks.values() if other.suffix and stack.endswith(other.suffix)}):
        row = find_object(view, external.kind, external.name + suffix)
        if row is not None and (owner := view.stacks.get(row.stack)) is not None and owner.suffix == suffix:
            return row.name
    return ""


def check_networks(view: View, service: str, spec: TaskSpec) -> None:
    """Raise Refusal if a service uses a network that does not exist."""
    for one in spec.networks:
        if one.network not in view.networks and one.network not in PREDEFINED:
            raise Refusal(
                "deploy.network.unknown",
                f'{service} joins the network "{one.network}", which is neither in its stack nor in the cluster',
                f"create it with `stackd network create {one.network}`",
            )


def with_contents(view: View, service: str, spec: TaskSpec) -> TaskSpec:
    """Return a service's task spec with the digest of the current data filled in for each config and secret declared `external:
    true`.
    """
    container = spec.container
    if all(ref.digest for ref in (*container.configs, *container.secrets)):
        return spec
    configs = tuple(_resolved(view, ExternalKind.CONFIG, service, ref) for ref in container.configs)
    secrets = tuple(_resolved(view, ExternalKind.SECRET, service, ref) for ref in container.secrets)
    return msgspec.structs.replace(spec, container=msgspec.structs.replace(container, configs=configs, secrets=secrets))


def _resolved(view: View, kind: ExternalKind, service: str, ref: FileRef) -> FileRef:
    if ref.digest:
        return ref
    found = find_object(view, kind, ref.source)
    if found is None or isinstance(found, Network):
        raise Refusal(
            "deploy.external.missing",
            f'{service} needs the {kind} "{ref.source}", which is not in the cluster',
            f"create it with `stackd {kind} create {ref.source} FILE`",
        )
    return msgspec.structs.replace(ref, digest=found.digest, template=ref.template or found.template)
