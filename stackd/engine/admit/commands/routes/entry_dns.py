"""Admission of the DNS names that point at the entry nodes, and of the state of their records."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.engine.admit.inputs import Applied, IngressChanges, PutEntryName, UpdateCluster
from stackd.engine.admit.refusal import Refusal
from stackd.engine.state.draft import Draft
from stackd.engine.state.model import Cluster
from stackd.engine.state.values import PrincipalKind
from stackd.spec.routing.values import host_name

MAX_NAMES = 16
"""The leader edits one name after the other, so each further one delays a failover by some seconds."""


def changed_names(present: tuple[str, ...], changes: IngressChanges) -> tuple[str, ...]:
    """Return the listed names after a change of the settings. Raises Refusal."""
    added = set(map(_parse_name, changes.entry_dns_add))
    removed = set(map(_parse_name, changes.entry_dns_remove))
    if unknown := sorted(removed - set(present)):
        message = f"stackd doesn't keep the DNS records of {unknown[0]}"
        raise Refusal("cluster.setting", message, "run `stackd cluster info` to list the names")
    names = (set(present) - removed) | added
    if len(names) > MAX_NAMES:
        message = f"stackd can keep the DNS records of at most {MAX_NAMES} names"
        raise Refusal("cluster.setting", message, "give the other names a CNAME record that points at one of these")
    return tuple(sorted(names))


def with_claimed_names(cluster: Cluster, given: UpdateCluster) -> Cluster:
    """Return the record of a restored cluster with the names that an admin has now said are its own.

    A cluster file claims nothing, because a copy reads the same file as its original.
    """
    if given.ingress is None or not cluster.data_history.may_be_copy or given.principal.kind is PrincipalKind.SOURCE:
        return cluster
    claimed = {*cluster.claimed_entry_names, *map(_parse_name, given.ingress.entry_dns_add)}
    known = {*cluster.ingress.entry_dns, *(row.name for row in cluster.entry_names)}
    return replace(cluster, claimed_entry_names=tuple(sorted(claimed & known)))


def _parse_name(text: str) -> str:
    hint = "use a host name without a scheme, port or path, such as shop.example.com"
    try:
        name = host_name(text)
    except StackdError as error:
        raise Refusal("cluster.setting", f"cannot keep DNS records: {error.message}", hint) from None
    if "." not in name.removeprefix("*."):
        raise Refusal("cluster.setting", f"cannot keep DNS records: {name} has no domain", hint)
    return name


def put_entry_name(draft: Draft, given: PutEntryName) -> Applied:
    cluster = draft.cluster
    if cluster is None:
        raise Refusal("cluster.unknown", "the cluster is not initialized yet", "try again in a moment")
    rows = [row for row in cluster.entry_names if row.name != given.name]
    if given.row is not None:
        rows.append(given.row)
    draft.put(replace(cluster, entry_names=tuple(sorted(rows, key=lambda row: row.name))))
    for kind, message in given.events:
        draft.event(kind, given.name, message)
    return Applied(changed=True, version=draft.next_version)
