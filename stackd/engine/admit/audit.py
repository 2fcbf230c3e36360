"""Attribution of commands for the audit log: every event that a command causes during admission names the command's sender."""

from __future__ import annotations

from collections.abc import Callable

import msgspec

from stackd.engine.admit.inputs import Applied, Input, RecordAction
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft, Savepoint
from stackd.engine.state.events.audit import DAYS_MAX
from stackd.engine.state.model import Cluster, Config, Network, Secret
from stackd.engine.state.values import SYSTEM
from stackd.engine.state.view import TABLE_OF


def audited(draft: Draft, given: Input, admit: Callable[[], Applied]) -> Applied:
    """Run the `admit` callback, which applies a command, so that the audit events it emits name the command's sender, if there
    is one.
    """
    principal = getattr(given, "principal", SYSTEM)
    if principal == SYSTEM:
        return admit()
    savepoint, draft.actor = draft.savepoint(), principal
    try:
        reply = admit()
        _record_object_changes(draft, savepoint)
        return reply
    finally:
        draft.actor = SYSTEM


def _record_object_changes(draft: Draft, savepoint: Savepoint) -> None:
    """Emit events for the networks, configs and secrets that a command removed or changed as part of a stack.

    Such an object is deleted later, by stackd, so the event of its deletion cannot name the user.
    """
    objects = [row for row in draft.overwritten_since(savepoint) if isinstance(row, Network | Config | Secret)]
    recorded = {(event.kind, event.subject) for event in draft.events_after(savepoint.event_seq)} if objects else set()
    for before in objects:
        after = draft.tables[TABLE_OF[type(before)]].get(before.key)
        if after is None:
            continue
        if after.removing and not before.removing:
            action, message = "removing", "will be removed when it is no longer used"
        elif not isinstance(before, Network) and after.digest != before.digest:
            action, message = "changed", "content updated"
        else:
            continue
        kind = f"{type(before).__name__.lower()}.{action}"
        if (kind, before.name) not in recorded:
            recorded.add((kind, before.name))
            draft.event(kind, before.name, message, stack=after.stack)


def record_action(draft: Draft, given: RecordAction) -> Applied:
    """Emit the audit event for a user action that does not otherwise change the cluster state."""
    draft.event(given.kind, given.subject, given.message, principal=given.principal)
    return Applied(changed=True, version=draft.next_version)


def with_audit_days(draft: Draft, cluster: Cluster, days: int | None) -> Cluster:
    """Return the cluster record with a new retention of the audit log, and emit an event for it. None changes nothing."""
    if days is None or days == cluster.audit_days:
        return cluster
    if not 1 <= days <= DAYS_MAX:
        raise Refusal("cluster.setting", f"the retention of the audit log must be between 1 and {DAYS_MAX} days")
    draft.event("cluster.audit", "cluster", f"audit log retention changed from {cluster.audit_days} to {days} days")
    return msgspec.structs.replace(cluster, audit_days=days)
