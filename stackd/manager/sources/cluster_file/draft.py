"""Works out what a commit's cluster file changes, by applying it to a copy of the state. Blocks.

The two states are compared, and not the file with the state, so a value in another spelling is no change. If commands have
changed what the file declares, a second copy gets the merged values.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass, field
from typing import Any

from msgspec.structs import replace

from stackd.api.views import ChangeView, EntryPlanView, WarningView
from stackd.base.errors import Forbidden, Position, Problem, SpecErrors, StackdError
from stackd.base.records import pairs
from stackd.engine.admit.inputs import ClusterChanges, DeployCommit, Input, Rejected, StageContent
from stackd.engine.forecast import ForecastRun, TaskTimings
from stackd.engine.state.model import ENTRY_LABEL, PUBLIC_ADDRESS_LABEL, Blob, Source
from stackd.engine.state.model.cluster_file import DeclaredNode
from stackd.engine.state.sources.cluster_file_entries import declaration, fingerprints, stored_entries, unbound_nodes
from stackd.engine.state.store import Store
from stackd.engine.state.values import Change, ChangeAction, Principal, PrincipalKind, Role
from stackd.engine.state.view import View
from stackd.gitops.sources.cluster_file import OWN_KEYS
from stackd.manager.core.interfaces import BlobSealer
from stackd.manager.deploy.sops import KeyUser, identities
from stackd.manager.sources.cluster_file.commands import EntryCommands, variable_warnings
from stackd.manager.sources.cluster_file.describe import describe_cluster, describe_labels
from stackd.manager.sources.cluster_file.drift import check_token_stays, kept_entries
from stackd.manager.sources.cluster_file.merge import EntryMerger
from stackd.manager.sources.dry_run import approved_copy
from stackd.manager.views.sources.cluster_file import drift_hint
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


def draft_cluster(
    state: Store, sealer: BlobSealer, source: Source, commit: str, file: ClusterFile, *, undoes_drift: bool = False
) -> ClusterDraft:
    """Return the effect of a cluster file on `state`, which isn't modified. Raises SpecErrors if any part would be refused."""
    return _Drafter(state, sealer, source, commit, file).draft(undoes_drift=undoes_drift)


@dataclass(frozen=True, slots=True)
class _Trial:
    """A copy of the state with `changes` applied, and the `values` of its entries."""

    changes: ClusterChanges
    blobs: tuple[Blob, ...]
    state: Store = field(repr=False)
    values: Entries = field(repr=False)


class _Drafter:
    def __init__(self, state: Store, sealer: BlobSealer, source: Source, commit: str, file: ClusterFile) -> None:
        from stackd.security.sops.cluster_secrets import open_cluster_file  # lazy import: few clusters use SOPS

        self._state = state
        self._sealer = sealer
        self._source = source
        self._commit = commit
        self._file = file
        last = declaration(state.view)
        self._written = dict(open_cluster_file(file, identities(last.recovery_keys, sealer)))
        self._own_entry = self._written.pop(f"sources.{source.name}", None)
        self._before = before = describe_cluster(state.view, sealer)
        self._dropped = {path: before[path] for path, _ in last.owned if path not in self._written and path in before}

    def draft(self, *, undoes_drift: bool) -> ClusterDraft:
        view, merger, whole = self._state.view, EntryMerger(self._sealer.secret_digest), self._try({})
        declared = {path: _declared_value(path, value, whole.values[path]) for path, value in self._written.items()}
        records = tuple(merger.record(path, value, declared[path]) for path, value in self._written.items())
        kept = {} if undoes_drift else kept_entries(view, merger, records, declared, self._before)
        before, bound = dict(self._before), {one.name: one.node_id for one in declaration(view).nodes}
        for one in declaration(whole.state.view).nodes:
            if one.node_id != bound.get(one.name):  # labels that were set by hand belong to the former node
                kept.pop(f"nodes.{one.name}", None)
            if (node := view.nodes.get(one.node_id)) is not None:
                before[f"nodes.{one.name}"] = describe_labels(node.labels)
        trial = self._try_merged(kept, declared) if kept else whole
        after = trial.values
        changed = {path: None for path in (*self._written, *self._dropped) if before.get(path) != after.get(path)}
        entries = tuple(_entry_plan(self._file, path, before.get(path), after.get(path)) for path in changed)
        changes = replace(
            trial.changes,
            commands=tuple((path, one) for path, one in trial.changes.commands if path in changed or _is_always_sent(path)),
            history=tuple(change for one in entries for change in _history(one)),
            entries=records,
        )
        return ClusterDraft(changes, trial.blobs, entries, tuple(self._warnings(trial, declared)), trial.state)

    def _try(self, kept: Entries) -> _Trial:
        """Apply the file to a copy of the state, with the values in `kept` instead of its own."""
        view, file = self._state.view, self._file
        wanted = {path: value for path, value in {**self._written, **kept}.items() if value is not None}
        builder = EntryCommands(view, self._sealer, self._source)
        commands: list[tuple[str, Input]] = []
        for path in _in_order(wanted):
            if wanted[path] != self._before.get(path) or _is_always_sent(path):
                with _located(file, path):
                    commands += ((path, one) for one in builder.put(path, wanted[path]))
        commands += ((path, one) for path in reversed(_in_order(self._dropped)) for one in builder.remove(path))
        changes = ClusterChanges(
            commands=tuple(commands),
            nodes=tuple(_declared_node(name, value) for name, value in entries_in(self._written, NODES).items()),
            owned=tuple(self._written),
            base=fingerprints(view, self._written),
            differing=tuple(kept),
            kept_labels=tuple((name, _declared_node(name, value).labels) for name, value in entries_in(kept, NODES).items()),
        )
        blobs = tuple(builder.blobs)
        copy = _applied(self._state, self._source.name, self._commit, file, StageContent(blobs=blobs), changes)
        _check_result(copy.view, file, self._dropped, kept)
        return _Trial(changes, blobs, copy, describe_cluster(copy.view, self._sealer))

    def _try_merged(self, kept: Entries, declared: Entries) -> _Trial:
        """Apply a valid file with the changes that commands have made. An error is thus a conflict between the two."""
        try:
            for path, value in kept.items():
                with _located(self._file, path):
                    check_token_stays(path, value, declared[path], self._before.get(path))
            return self._try(kept)
        except SpecErrors as error:
            hint = "make the same change in the file, or take it back with a command; `stackd status` lists the entries"
            raise SpecErrors(
                dataclasses.replace(one, message=f"the commit conflicts with a change by hand: {one.message}", hint=hint)
                for one in error.problems
            ) from error

    def _warnings(self, trial: _Trial, declared: Entries) -> Iterator[WarningView]:
        name, after = self._source.name, trial.values
        yield from variable_warnings(self._written)
        for path in (path for path in self._dropped if path in after):
            yield WarningView(message=f"{path} is no longer declared, and keeps its value", hint="")
        for path in trial.changes.differing:
            fields = ", ".join(one.key or "value" for one in differences(path, declared[path], after.get(path)))
            effect = f"keeps the {fields} set by hand" if path in after else "was removed by hand, and stays removed"
            yield WarningView(message=f"{path} {effect}", hint=drift_hint(name))
        for one in unbound_nodes(trial.state.view):
            hint = f"run `stackd node update --bind {one.name} NODE`"
            yield WarningView(message=f"no node is bound to nodes.{one.name}", hint=hint)
        if self._own_entry is not None and (keys := own_differences(self._own_entry, self._before[f"sources.{name}"])):
            message = f"the cluster file can't change its own source, so sources.{name} differs in: {', '.join(keys)}"
            yield WarningView(message=message, hint=f"correct the entry, or run `stackd source update {name}`")


def own_differences(declared: Any, present: Any) -> list[str]:
    """Return the keys in which the managing source differs from its entry, of those that `stackd cluster init` reads."""
    return [name for name in OWN_KEYS if declared[name] != present[name]]


def _declared_value(path: str, written: Any, applied: Any) -> Any:
    """Return the normalized value of an entry. A file only adds age keys, so `applied` would hide that it lacks the newest."""

    def age_keys(listed: bytes, present: bytes) -> bytes:
        return listed if listed and present.rpartition(b"\n")[2] not in listed else present

    if key_of(path) is ENVIRONMENTS:
        return applied | {"age_keys": age_keys(written["age_keys"], applied["age_keys"])}
    return age_keys(written, applied) if path == "settings.age_keys" else applied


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
    if value["public_addresses"]:
        labels[PUBLIC_ADDRESS_LABEL] = ",".join(value["public_addresses"])
    return DeclaredNode(name=name, labels=pairs(labels), role=Role(value["role"]), listed_id=value["id"])


def _applied(state: Store, source: str, commit: str, file: ClusterFile, stage: StageContent, changes: ClusterChanges) -> Store:
    copy, principal = approved_copy(state, source, commit), Principal(kind=PrincipalKind.SOURCE, name=source)
    command = DeployCommit(label=commit, source=source, stacks=(), principal=principal, cluster=changes)
    for reply in ForecastRun(copy, copy.view.now, TaskTimings(), b"cluster file").begin((stage, command)).replies:
        if isinstance(reply, Rejected):
            position = _position(file, reply.violations[0].key if reply.violations else "")
            raise Forbidden([Problem(reply.code, reply.message, position, reply.hint or None)])
    return copy


def _check_result(view: View, file: ClusterFile, dropped: Entries, kept: Entries) -> None:
    """Raise SpecErrors if a setting is left without what it names, or if a stack could read a secret."""
    from stackd.security.sops.cluster_secrets import recipients_by_file  # lazy import: few clusters use SOPS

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
            is_declared = path in file.entries and kept.keys().isdisjoint((path, f"{section}.{name}"))
            if not exists and (is_declared or f"{section}.{name}" in dropped):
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
