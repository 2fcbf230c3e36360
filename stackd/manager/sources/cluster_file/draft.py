"""Works out what a commit's cluster file changes, by applying it to a copy of the state. Blocks.

The two states are compared, and not the file with the state, so a value in another spelling is no change.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from stackd.api.views import ChangeView, EntryPlanView, WarningView
from stackd.base.errors import Forbidden, Position, Problem, SpecErrors, StackdError
from stackd.base.records import pairs
from stackd.engine.admit.declaration_inputs import ClusterChanges
from stackd.engine.admit.inputs import DeployRevision, Input, Rejected, StageContent
from stackd.engine.forecast import ForecastRun, TaskTimings
from stackd.engine.state.declaration import DeclaredNode
from stackd.engine.state.declared_entries import declaration, fingerprints, revoked_users, stored_entries, unbound_nodes
from stackd.engine.state.model import ENTRY_LABEL, Blob, Source
from stackd.engine.state.store import Store
from stackd.engine.state.values import Change, ChangeAction, Principal, PrincipalKind, Role
from stackd.engine.state.view import View
from stackd.gitops.cluster_file import OWN_KEYS
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.deploy.sops import KeyUser, identities
from stackd.manager.sources.cluster_file.commands import EntryCommands
from stackd.manager.sources.cluster_file.describe import describe_cluster, describe_labels
from stackd.manager.sources.dry_run import approved_copy
from stackd.security.sops.cluster_secrets import open_cluster_file, recipients_by_file
from stackd.spec.cluster_file.keys import CLUSTER_FILE, ENVIRONMENTS, NODES, SECTIONS, Entries, entries_in, key_of, split_path
from stackd.spec.cluster_file.read import ClusterFile
from stackd.spec.cluster_file.write import differences


@dataclass(frozen=True, slots=True)
class ClusterDraft:
    """The effect of a cluster file. `blobs` must be staged before `changes`, and `after` is a copy of the state with them."""

    changes: ClusterChanges
    blobs: tuple[Blob, ...]
    entries: tuple[EntryPlanView, ...]
    warnings: tuple[WarningView, ...]
    after: Store = field(repr=False)


def draft_cluster(state: Store, sealer: BlobSealer, source: Source, commit: str, file: ClusterFile) -> ClusterDraft:
    """Return the effect of a cluster file on `state`, which isn't modified. Raises SpecErrors if any part would be refused."""
    view, own = state.view, f"sources.{source.name}"
    wanted = dict(open_cluster_file(file, identities(declaration(view).recovery_keys, sealer)))
    own_entry, before = wanted.pop(own, None), describe_cluster(view, sealer)
    dropped = {path: before[path] for path, _ in declaration(view).owned if path not in wanted and path in before}
    builder, revoked = EntryCommands(view, sealer, source), {f"users.{name}" for name in revoked_users(view)}
    commands: list[tuple[str, Input]] = []
    for path in _in_order(wanted):
        if path not in revoked and (wanted[path] != before.get(path) or _is_always_sent(path)):
            with _located(file, path):
                commands += ((path, one) for one in builder.put(path, wanted[path]))
    commands += ((path, one) for path in reversed(_in_order(dropped)) for one in builder.remove(path))
    changes = ClusterChanges(
        commands=tuple(commands),
        nodes=tuple(_declared_node(name, value) for name, value in entries_in(wanted, NODES).items()),
        owned=tuple(wanted),
        base=fingerprints(view, wanted),
    )
    copy = _applied(state, source.name, commit, file, StageContent(blobs=tuple(builder.blobs)), changes)
    _check_result(copy.view, file, dropped)
    after = describe_cluster(copy.view, sealer)
    for one in declaration(copy.view).nodes:
        if (node := view.nodes.get(one.node_id)) is not None:
            before[f"nodes.{one.name}"] = describe_labels(node.labels)
    changed = {path: None for path in (*wanted, *dropped) if before.get(path) != after.get(path)}
    entries = tuple(_entry_plan(file, path, before.get(path), after.get(path)) for path in changed)
    changes = replace(
        changes,
        commands=tuple((path, one) for path, one in commands if path in changed or _is_always_sent(path)),
        history=tuple(change for one in entries for change in _history(one)),
    )
    warnings = [
        *(
            WarningView(message=f"{path} is no longer declared, and keeps its value", hint="")
            for path in dropped
            if path in after
        ),
        *(
            WarningView(message=f"{path} was revoked, and stays so", hint="remove the entry")
            for path in wanted
            if path in revoked
        ),
        *(
            WarningView(
                message=f"no node is bound to nodes.{one.name}", hint=f"run `stackd node update --bind {one.name} NODE`"
            )
            for one in unbound_nodes(copy.view)
        ),
    ]
    if own_entry is not None and (keys := own_differences(own_entry, before[own])):
        message = f"the cluster file can't change its own source, so {own} differs in: {', '.join(keys)}"
        warnings.append(WarningView(message=message, hint=f"correct the entry, or run `stackd source update {source.name}`"))
    return ClusterDraft(changes, tuple(builder.blobs), entries, tuple(warnings), copy)


def own_differences(declared: Any, present: Any) -> list[str]:
    """Return the keys in which the managing source differs from its entry, of those that `stackd cluster init` reads."""
    return [name for name in OWN_KEYS if declared[name] != present[name]]


def _is_always_sent(path: str) -> bool:
    """Return True for the bindings of a key, which end if the same commit replaces a user."""
    return key_of(path) is ENVIRONMENTS


def _in_order(entries: Entries) -> list[str]:
    """Sort the paths of entries so that each comes after those that it may refer to."""

    def rank(path: str) -> tuple[int, int]:
        section, upstream = split_path(path)[0], set()
        while section == "sources" and path in entries and path not in upstream:
            upstream.add(path)
            path = f"sources.{entries[path]['after']}"
        return list(SECTIONS).index(section), len(upstream)

    return sorted(entries, key=rank)


def _declared_node(name: str, value: Any) -> DeclaredNode:
    labels = dict(value["labels"]) | ({ENTRY_LABEL: value["entry"]} if value["entry"] else {})
    return DeclaredNode(name=name, labels=pairs(labels), role=Role(value["role"]), listed_id=value["id"])


def _applied(state: Store, source: str, commit: str, file: ClusterFile, stage: StageContent, changes: ClusterChanges) -> Store:
    copy, principal = approved_copy(state, source, commit), Principal(kind=PrincipalKind.SOURCE, name=source)
    command = DeployRevision(label=commit, source=source, stacks=(), principal=principal, cluster=changes)
    for reply in ForecastRun(copy, copy.view.now, TaskTimings(), b"cluster file").begin((stage, command)).replies:
        if isinstance(reply, Rejected):
            position = _position(file, reply.violations[0].key if reply.violations else "")
            raise Forbidden([Problem(reply.code, reply.message, position, reply.hint or None)])
    return copy


def _check_result(view: View, file: ClusterFile, dropped: Entries) -> None:
    """Raise SpecErrors if a setting is left without what it names, or if a stack could read a secret."""
    cluster = view.cluster
    assert cluster is not None
    stored = stored_entries(view)
    for path, section, names in (
        ("settings.backup", "backup_targets", [cluster.backup.to] if cluster.backup else []),
        ("settings.acme", "secrets", [cluster.acme.dns_secret] if cluster.acme else []),
        ("settings.notify", "secrets", cluster.notify),
    ):
        for name in filter(None, names):
            exists = name in view.secrets if section == "secrets" else f"{section}.{name}" in stored
            if not exists and (path in file.entries or f"{section}.{name}" in dropped):
                message, hint = f"{path} needs {section}.{name}", "declare it, or change the setting"
                raise SpecErrors([Problem("cluster.setting", message, _position(file, path), hint)])
    shared = {key.recipient for key in KeyUser(is_admin=True).keys_in(view)}
    for path, recipients in recipients_by_file(file).items():
        if not shared.isdisjoint(recipients):
            message, hint = (
                f"{path} is also encrypted for a key that stacks can use",
                f"run `stackd secret encrypt --recovery {path}`",
            )
            raise SpecErrors([Problem("cluster.file.secret", message, Position(path), hint)])


def _entry_plan(file: ClusterFile, path: str, before: Any, after: Any) -> EntryPlanView:
    action = ChangeAction.CREATE if before is None else ChangeAction.REMOVE if after is None else ChangeAction.UPDATE
    found = differences(path, before, after) if after is not None else ()
    changes = tuple(ChangeView(field=one.key, before=one.before, after=one.after) for one in found)
    return EntryPlanView(path=path, action=action, changes=changes, line=_position(file, path).line)


def _history(entry: EntryPlanView) -> Iterator[Change]:
    """Yield the changes of an entry without their values, because every viewer can read the history."""
    action = ChangeAction(entry.action)
    for key in [one.field or "value" for one in entry.changes] if action is ChangeAction.UPDATE else [""]:
        yield Change(service=entry.path, action=action, key=key, file=CLUSTER_FILE if entry.line else "", line=entry.line)


def _position(file: ClusterFile, path: str) -> Position:
    return file.positions.get(path, Position(CLUSTER_FILE))


@contextmanager
def _located(file: ClusterFile, path: str) -> Iterator[None]:
    try:
        yield
    except StackdError as error:
        raise SpecErrors([Problem(error.code, f"{path}: {error.message}", _position(file, path), error.hint)]) from error
