"""Moves a network, config or secret from a stack to the cluster file. It keeps its identity, so its users keep running."""

from __future__ import annotations

from collections.abc import Iterator

from msgspec.structs import replace

from stackd.engine.admit.commands.services.objects import format_names
from stackd.engine.admit.inputs import CreateFile, CreateNetwork, Input, RelabelFile, RemoveObject, UpdateFile
from stackd.engine.admit.policy.validation import validate
from stackd.engine.admit.references import NamedObject, find_object, services_using
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Network
from stackd.engine.state.sources.ownership import source_of
from stackd.engine.state.view import View
from stackd.spec.diff.changes import changed_fields, format_value
from stackd.spec.stack import ExternalKind


def take_over(draft: Draft, given: Input) -> Iterator[Input]:
    """Take the object that a command of the cluster file would create from its stack, and yield what is left to do."""
    if isinstance(given, CreateNetwork):
        network = draft.networks.get(given.spec.name)
        if network is not None and _may_take(draft, network, given):
            yield from _take_network(draft, network, given)
            return
    if isinstance(given, CreateFile):
        row = find_object(draft, given.kind, given.file.name)
        if row is not None and _may_take(draft, row, given):
            draft.put(replace(row, stack="", removing=False, template=given.file.template))
            yield RelabelFile(
                kind=given.kind, name=row.name, labels=given.file.labels, version=row.version, principal=given.principal
            )
            yield UpdateFile(kind=given.kind, file=given.file, principal=given.principal)
            return
    yield given


def _may_take(view: View, row: NamedObject, given: CreateNetwork | CreateFile) -> bool:
    """Return True if no stack defines an object any more, or its stack comes from the same source as the cluster file."""
    return row.removing or source_of(view, row.stack) == given.principal.name


def _take_network(draft: Draft, network: Network, given: CreateNetwork) -> Iterator[Input]:
    validate(draft, given)
    taken = replace(network, stack="", removing=False, version=draft.next_version, updated_at=draft.now)
    differences = changed_fields(replace(network.spec, labels=given.spec.labels), given.spec)
    if not differences:
        draft.put(replace(taken, spec=given.spec))
        return
    if users := services_using(draft, ExternalKind.NETWORK, network.name):
        present = "; ".join(f"{field} is {format_value(field, value)}" for field, value, _ in differences)
        message = f'cannot change network "{network.name}" while it is used by {format_names(users)}'
        raise Refusal("deploy.network.changed", message, f"declare it with its present settings: {present}")
    draft.put(taken)
    yield RemoveObject(kind=ExternalKind.NETWORK, name=network.name, principal=given.principal)
    yield given
