"""Admission of the cluster file, of its recovery key, and of the bindings between its entries and nodes."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any, cast

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.admit.commands.access.environment_keys import check_key_is_unshared
from stackd.engine.admit.commands.cluster.takeovers import take_over
from stackd.engine.admit.commands.nodes.membership import admit_node, update_node
from stackd.engine.admit.commands.releases.changed_keys import CHANGES_KEPT
from stackd.engine.admit.commands.sources.lifecycle import check_source_may_deploy
from stackd.engine.admit.commands.volumes.backup_upkeep import request_pointers
from stackd.engine.admit.inputs import (
    AddRecoveryKey,
    AdmitNode,
    Applied,
    BindNode,
    ClusterChanges,
    DeployCommit,
    Input,
    ReportAgreement,
    UndoDrift,
    UpdateNode,
    Violation,
)
from stackd.engine.admit.policy.validation import validate
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.dirty import Dirty
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Cluster
from stackd.engine.state.model.cluster_file import RECOVERY, DeclaredNode
from stackd.engine.state.sources.cluster_file_entries import (
    declaration,
    declared_commit,
    fingerprints,
    managing_source,
    unbound_nodes,
    with_bindings,
)
from stackd.engine.state.values import Principal, PrincipalKind

RECOVERY_KEYS_KEPT = 8
"""Number of recovery keys that still decrypt, so that a commit from before a rotation can be applied."""


def configure_cluster(
    draft: Draft, dirty: Dirty, given: DeployCommit, changes: ClusterChanges, apply: Callable[[Input], object]
) -> None:
    """Apply a commit's cluster file. `apply` admits one command with the rights of an admin."""
    source = managing_source(draft)
    if source is None or given.principal != Principal(kind=PrincipalKind.SOURCE, name=source.name):
        raise Refusal("cluster.file.source", f'source "{given.source}" does not manage the cluster')
    check_source_may_deploy(draft, given)
    _apply_changes(draft, dirty, changes, given.principal, apply)
    _declare(draft, commit=given.label)
    if source.approval is not None and source.approval.commit != given.label:  # it must not cover a return to that commit
        draft.put(replace(source, approval=None))


def undo_drift(draft: Draft, dirty: Dirty, given: UndoDrift, apply: Callable[[Input], object]) -> Applied:
    """Apply the deployed cluster file again. `apply` admits one command with the rights of an admin."""
    source = managing_source(draft)
    if source is None or declared_commit(draft) != given.commit:
        raise Refusal("plan.stale", "another cluster file was deployed meanwhile", "repeat the command")
    for path in dict.fromkeys(one.service for one in given.changes.history):
        draft.event("source.sync", source.name, f"{path} reset to the cluster file", principal=given.principal)
    _apply_changes(draft, dirty, given.changes, given.principal, apply)
    return Applied(changed=True, version=draft.next_version)


def report_agreement(draft: Draft, given: ReportAgreement) -> Applied:
    """Stop reporting entries as drifted, unless a commit has changed them since they were compared."""
    declared, found = declaration(draft), dict(given.fingerprints)
    current = {one.path for one in {*given.entries} & {*declared.entries}}
    _declare(draft, owned=tuple((path, found[path] if path in current else old) for path, old in declared.owned))
    return Applied(changed=declaration(draft) != declared)


def _apply_changes(
    draft: Draft, dirty: Dirty, changes: ClusterChanges, principal: Principal, apply: Callable[[Input], object]
) -> None:
    if fingerprints(draft, changes.owned) != changes.base:
        raise Refusal("plan.stale", "the cluster changed while its file was being read", "run `stackd sync`")
    nodes, kept = with_bindings(draft, changes.nodes), dict(changes.kept_labels)
    for index, node in enumerate(nodes):
        with _blamed_on(f"nodes.{node.name}"):
            if node.node_id and any(one.node_id == node.node_id for one in nodes[:index]):
                raise Refusal("cluster.file.node", f"another entry has the ID {node.node_id} too", "remove one of the IDs")
            _set_labels(draft, dirty, replace(node, labels=kept.get(node.name, node.labels)), principal)
    for path, command in changes.commands:
        with _blamed_on(path):
            for step in take_over(draft, cast("Input", command)):
                apply(step)
    _declare(draft, nodes=nodes)
    dirty.capacity_changed = True  # pending tasks may wait for other nodes now
    owned = dict(fingerprints(draft, changes.owned)) | dict.fromkeys(changes.differing, "")
    _declare(draft, owned=tuple(owned.items()), entries=changes.entries)


def record_cluster_changes(draft: Draft, changes: ClusterChanges, deployed: Applied) -> Applied:
    """List the changes of the cluster file in the commit's revision."""
    if deployed.changed and (revision := draft.revisions.get(deployed.revision)) is not None:
        every = (*changes.history, *revision.changes)
        draft.put(replace(revision, changes=every[:CHANGES_KEPT], unlisted=revision.unlisted + len(every[CHANGES_KEPT:])))
    return replace(deployed, changed=True, version=draft.next_version) if changes.history else deployed


def bind_node(draft: Draft, dirty: Dirty, given: BindNode) -> Applied:
    """Bind a node to an entry, in place of any other. Before the first file is applied, every name is accepted."""
    declared, node = declaration(draft), draft.nodes.get(given.id)
    entries = {one.name: replace(one, node_id=NodeId("")) if one.node_id == given.id else one for one in declared.nodes}
    if node is None:
        raise Refusal("node.unknown", f"node {given.id} is not a member of this cluster", "run `stackd node ls`")
    if managing_source(draft) is None or (declared.owned and given.name not in entries):
        hint = f"use one of: {', '.join(entries)}" if entries else "add it under nodes in the cluster file"
        raise Refusal("cluster.file.node", f'cannot bind the node: no cluster file has the entry "{given.name}"', hint)
    entry = replace(entries.get(given.name) or DeclaredNode(name=given.name, labels=node.labels), node_id=given.id)
    _set_labels(draft, dirty, entry, given.principal)
    _declare(draft, nodes=tuple((entries | {given.name: entry}).values()))
    dirty.capacity_changed = True
    draft.event("node.bound", given.name, f"entry of the cluster file bound to node {given.id}", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def admit_declared_node(draft: Draft, dirty: Dirty, given: AdmitNode) -> Applied:
    """Add a node whose join token names an entry, and bind it. The token works only while that entry has no node."""
    if not (reply := admit_node(draft, given)).changed:
        return reply
    if all(one.name != given.entry for one in unbound_nodes(draft)):
        hint = "remove that node with `stackd node rm`, or join with the token of `stackd cluster join-token worker`"
        raise Refusal("cluster.file.node", f'cannot join as "{given.entry}": another node is bound to that entry', hint)
    joiner = Principal(kind=PrincipalKind.NODE, name=given.node.id)
    return bind_node(draft, dirty, BindNode(id=given.node.id, name=given.entry, principal=joiner))


def add_recovery_key(draft: Draft, given: AddRecoveryKey) -> Applied:
    """Store the recovery key, unless stacks can use it."""
    check_key_is_unshared(_cluster(draft), given.key, RECOVERY)
    others = (one for one in declaration(draft).recovery_keys if one.recipient != given.key.recipient)
    _declare(draft, recovery_keys=(*others, given.key)[-RECOVERY_KEYS_KEPT:])
    request_pointers(draft)  # a rebuild with this key must recognize the snapshots made so far
    draft.event("cluster.file_key", given.key.recipient, "recovery key set", principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def _set_labels(draft: Draft, dirty: Dirty, entry: DeclaredNode, principal: Principal) -> None:
    command = UpdateNode(id=entry.node_id, principal=principal, labels=entry.labels)
    validate(draft, command)
    if "" in dict(entry.labels):  # otherwise found only when a node joins
        raise Refusal("node.label.bad", "a label name cannot be empty")
    if (node := draft.nodes.get(entry.node_id)) is not None and not node.leaving:
        update_node(draft, dirty, replace(command, labels_removed=tuple(dict(node.labels))))


def _cluster(draft: Draft) -> Cluster:
    if draft.cluster is None:
        raise Refusal("cluster.unknown", "the cluster is not initialized yet", "try again in a moment")
    return draft.cluster


def _declare(draft: Draft, **fields: Any) -> None:
    draft.put(replace(_cluster(draft), declaration=replace(declaration(draft), **fields)))


@contextmanager
def _blamed_on(path: str) -> Iterator[None]:
    """Add the path of an entry to a refusal, so that it can be shown with its line."""
    try:
        yield
    except Refusal as refusal:
        code, message, hint = refusal.reply.code, f"{path}: {refusal.reply.message}", refusal.reply.hint
        raise Refusal(code, message, hint, (Violation(code=code, message=message, hint=hint, stack="", key=path),)) from None
