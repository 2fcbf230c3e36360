"""Validation, creation and removal of networks, configs and secrets, for both manual commands and stacks.

Each object is validated on its own. The allocator decides later whether a subnet is available.
"""

from __future__ import annotations

import re

import msgspec

from stackd.base.ids import NetworkId
from stackd.engine.admit.inputs import Applied, CreateFile, CreateNetwork, RelabelFile, RemoveObject
from stackd.engine.admit.references import (
    attached_container_names,
    delete_object,
    find_object,
    services_attached,
    services_using,
)
from stackd.engine.admit.refusal import Refusal, check_not_owned
from stackd.engine.allocate.ip_ranges import AddressRange, address_space, subnet_range
from stackd.engine.allocate.networks import initial_status
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Config, Network, Secret, Stack
from stackd.engine.state.model.manifest import FileManifest
from stackd.engine.state.networks.properties import PREDEFINED
from stackd.engine.state.values import Owner, Principal
from stackd.engine.state.view import View
from stackd.spec.names import MAX_FILE_OBJECT_NAME, MAX_NETWORK_NAME
from stackd.spec.stack import ExternalKind, NetworkSpec

_NAME = re.compile(r"[A-Za-z0-9](?:[A-Za-z0-9_.-]*[A-Za-z0-9])?")
_NAME_LENGTH = {
    ExternalKind.NETWORK: MAX_NETWORK_NAME,
    ExternalKind.CONFIG: MAX_FILE_OBJECT_NAME,
    ExternalKind.SECRET: MAX_FILE_OBJECT_NAME,
}


def check_name(view: View, kind: ExternalKind, name: str) -> None:
    """Raise Refusal if an object name is invalid, or differs from an existing name only in case (semantics 1.1)."""
    if not _NAME.fullmatch(name) or len(name) > _NAME_LENGTH[kind]:
        raise Refusal(
            "object.name",
            f'invalid {kind} name "{name}"',
            "use at most 63 letters, digits and . _ -, starting and ending with a letter or digit",
        )
    if kind is ExternalKind.NETWORK and name.lower() in PREDEFINED:
        raise Refusal("object.name", f'"{name}" is the name of a predefined network', "choose another name")
    other = next((one for one in view.spellings(kind, name) if one != name), None)
    if other is not None:
        raise Refusal("object.exists", f'{kind} "{other}" already exists and differs from "{name}" only in case')


def format_names(names: list[str]) -> str:
    """Format up to five names as a comma-separated list for a message."""
    return ", ".join(names[:5]) + (f" and {len(names) - 5} more" if len(names) > 5 else "")


def _check_network(spec: NetworkSpec) -> None:
    """Raise Refusal if a network's IPAM pools are invalid or overlap each other (semantics 27)."""
    ranges: list[AddressRange] = []
    for pool in spec.pools:
        if not pool.subnet:
            if pool.gateway or pool.ip_range:
                raise Refusal("network.pool", f'network "{spec.name}": a gateway or IP range requires a subnet')
            continue
        try:
            address_space(pool)
        except ValueError as error:
            raise Refusal("network.pool", f'network "{spec.name}": {error}') from error
        ranges.append(subnet_range(pool.subnet))
    if any(one.overlaps(other) for at, one in enumerate(ranges) for other in ranges[:at]):
        raise Refusal("network.pool", f'network "{spec.name}": its subnets overlap')


def put_network(draft: Draft, dirty: Dirty, spec: NetworkSpec, stack: str) -> None:
    """Create a network. The allocator assigns its subnets in the same transaction, if any are free."""
    _check_network(spec)
    network = Network(
        name=spec.name,
        id=NetworkId(draft.new_id()),
        spec=spec,
        created_at=draft.now,
        updated_at=draft.now,
        stack=stack,
        version=draft.next_version,
    )
    draft.put(network)
    draft.put(initial_status(network))
    dirty.subnets = True


def check_file(view: View, kind: ExternalKind, file: FileManifest) -> None:
    """Raise Refusal if a config or secret uses a driver, which is not supported, or if its data was not uploaded beforehand."""
    if file.driver:
        raise Refusal(
            "deploy.secret.driver",
            f'{kind} "{file.name}" uses the driver "{file.driver}", which no node provides',
            f"put the {kind}'s content in a file, and name that file",
        )
    if file.digest not in view.blobs:
        raise Refusal("deploy.content.missing", f'the content of {kind} "{file.name}" was not uploaded', "retry the command")


def put_file(draft: Draft, kind: ExternalKind, file: FileManifest, stack: str) -> None:
    """Create a config or secret."""
    if kind is ExternalKind.CONFIG:
        draft.put(
            Config(
                name=file.name,
                id=draft.new_id(),
                digest=file.digest,
                created_at=draft.now,
                updated_at=draft.now,
                stack=stack,
                labels=file.labels,
                template=file.template,
                version=draft.next_version,
            )
        )
        return
    draft.put(
        Secret(
            name=file.name,
            id=draft.new_id(),
            digest=file.digest,
            created_at=draft.now,
            updated_at=draft.now,
            stack=stack,
            labels=file.labels,
            template=file.template,
            driver=file.driver,
            driver_options=file.driver_options,
            version=draft.next_version,
        )
    )


def create_network(draft: Draft, dirty: Dirty, given: CreateNetwork) -> Applied:
    _check_new(draft, ExternalKind.NETWORK, given.spec.name)
    check_not_owned(draft, given.stack, override=False)
    ensure_stack(draft, given.stack, given.principal)
    put_network(draft, dirty, given.spec, given.stack)
    return _created(draft, ExternalKind.NETWORK, given.spec.name, given.principal)


def create_file(draft: Draft, given: CreateFile) -> Applied:
    _check_new(draft, given.kind, given.file.name)
    check_file(draft, given.kind, given.file)
    check_not_owned(draft, given.stack, override=False)
    ensure_stack(draft, given.stack, given.principal)
    put_file(draft, given.kind, given.file, given.stack)
    return _created(draft, given.kind, given.file.name, given.principal)


def _check_new(view: View, kind: ExternalKind, name: str) -> None:
    check_name(view, kind, name)
    if find_object(view, kind, name) is not None:
        raise Refusal("object.exists", f'{kind} "{name}" already exists', f"run `stackd {kind} ls` to list the {kind}s")


def _created(draft: Draft, kind: ExternalKind, name: str, principal: Principal) -> Applied:
    draft.event(f"{kind}.created", name, "created manually", principal=principal)
    return Applied(changed=True, version=draft.next_version)


def relabel_file(draft: Draft, given: RelabelFile) -> Applied:
    """Replace the labels of a config or secret without updating the services that use it. As in Swarm, even the same
    labels give it a new version.
    """
    row = find_object(draft, given.kind, given.name)
    if row is None or isinstance(row, Network):
        raise Refusal(
            "object.unknown", f'no {given.kind} named "{given.name}"', f"run `stackd {given.kind} ls` to list the {given.kind}s"
        )
    if row.version != given.version:
        raise Refusal(
            "object.stale", f'{given.kind} "{given.name}" has changed since it was read', "read the current version and retry"
        )
    check_not_owned(draft, row.stack, override=given.override)
    draft.put(msgspec.structs.replace(row, labels=given.labels, version=draft.next_version, updated_at=draft.now))
    if row.labels != given.labels:
        draft.event(f"{given.kind}.changed", row.name, "labels changed", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def remove_object(draft: Draft, dirty: Dirty, given: RemoveObject) -> Applied:
    """Remove a network, config or secret. Raises Refusal, listing the users, if a service uses it (semantics 26, 27).

    A network is also in use while a live task is attached, because an update that leaves the network may be rolled back.
    """
    row = find_object(draft, given.kind, given.name)
    if row is None:
        raise Refusal(
            "object.unknown", f'no {given.kind} named "{given.name}"', f"run `stackd {given.kind} ls` to list the {given.kind}s"
        )
    if row.stack and not row.removing:
        check_not_owned(draft, row.stack, override=given.override)
    users = services_using(draft, given.kind, given.name)
    if isinstance(row, Network):
        users = sorted({*users, *services_attached(draft, given.name), *attached_container_names(draft, row)})
    if users:
        verb = "is" if len(users) == 1 else "are"
        raise Refusal(
            "object.in_use",
            f'cannot remove {given.kind} "{given.name}": {format_names(users)} {verb} using it',
            "remove or update the services and containers that use it first",
        )
    delete_object(draft, row)
    dirty.garbage = dirty.subnets = True
    return Applied(changed=True, version=draft.next_version)


def ensure_stack(draft: Draft, name: str, principal: Principal) -> None:
    """Create the stack if it does not exist. An empty name means no stack."""
    if not name or name in draft.stacks:
        return
    draft.put(Stack(name=name, owner=Owner(), created_at=draft.now, updated_at=draft.now, version=draft.next_version))
    draft.event("stack.created", name, "created manually", stack=name, principal=principal)
