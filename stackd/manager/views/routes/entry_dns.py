"""Views of the DNS records that follow the entry nodes: their state, their problems, and what a drain waits for. Pure."""

from __future__ import annotations

import shlex
from collections.abc import Iterator
from typing import NamedTuple

from stackd.api.views import ACT, EntryNameView, EntryRecordView, ProblemView, rfc3339
from stackd.base.time import MINUTE, SECOND, Duration, Instant
from stackd.engine.state.model import Node
from stackd.engine.state.routes.entry_dns import awaits_claim, entry_names, listed_names, public_addresses
from stackd.engine.state.values import Availability
from stackd.engine.state.values.entry_dns import EntryName, EntryRecord
from stackd.engine.state.view import View
from stackd.engine.state.volumes.restore_history import data_history
from stackd.ingress.address_records import kind_of
from stackd.manager.core.lookup import node_name
from stackd.manager.ingress.entry_dns.decide import can_replace
from stackd.manager.ingress.entry_dns.health import RECONNECTS, WORKS, condition_of, entry_nodes

LASTING_FAILURE = Duration(MINUTE)
"""Time after which a failing provider is a problem, and no drain waits for it."""

MAX_TTL_WAIT_SECONDS = 300
"""Longest time that a drain waits for resolvers to forget an address."""


class DnsProgress(NamedTuple):
    """The part of a node's change of availability that DNS still has to follow, and the part that it won't."""

    wait: str = ""
    warning: str = ""


def entry_name_views(view: View) -> tuple[EntryNameView, ...]:
    return tuple(
        EntryNameView(
            name=row.name,
            listed=row.name in listed_names(view),
            records=tuple(_record_view(view, row, record) for record in row.records),
            other_addresses=row.others,
            ttl_seconds=row.ttl_seconds,
            error=row.error,
        )
        for row in entry_names(view)
    )


def _record_view(view: View, row: EntryName, record: EntryRecord) -> EntryRecordView:
    return EntryRecordView(
        type=kind_of(record.address),
        address=record.address,
        node=record.node,
        published=record.is_published,
        since=rfc3339(record.changed_at),
        message="as in the backup" if awaits_claim(view, row.name) else _explain(view, record),
    )


def _explain(view: View, record: EntryRecord) -> str:
    """Return what keeps a record from being published for a working node, or ""."""
    nodes = [node for node in entry_nodes(view) if record.address in public_addresses(node.labels)]
    if not nodes:
        return "no longer listed"
    node = min(nodes, key=lambda node: not _may_serve(view, node))
    condition = condition_of(view.node_statuses.get(node.id))
    if condition not in (WORKS, RECONNECTS):
        return f"the node {condition.text}"
    if node.availability is Availability.DRAIN:
        return "the node is drained"
    return "" if record.is_published else "added once the node has worked for a while"


def _may_serve(view: View, node: Node) -> bool:
    return node.availability is not Availability.DRAIN and condition_of(view.node_statuses.get(node.id)) in (WORKS, RECONNECTS)


def _keeps_failing(row: EntryName, now: Instant) -> bool:
    return bool(row.error) and now - row.failing_since >= LASTING_FAILURE


def entry_dns_problems(view: View, now: Instant) -> Iterator[ProblemView]:
    """Yield a problem for each name that waits after a restore, whose provider keeps failing, or that has no entry node."""
    rows = entry_names(view)
    addresses = {address for node in entry_nodes(view) for address in public_addresses(node.labels)} if rows else set()
    for row in rows:
        if awaits_claim(view, row.name):
            yield _claim_problem(view, row)
        elif _keeps_failing(row, now):
            yield _provider_problem(view, row)
        elif row.name in listed_names(view) and (why := _lack_of_addresses(row, addresses)):
            yield ProblemView(
                level=ACT,
                kind="dns",
                subject=row.name,
                what=f"the DNS records of {row.name} can't follow the entry nodes",
                why=why,
            ).with_remedies(
                "run `stackd node update --entry on --public-address ADDRESS NODE`",
                f"or run `stackd cluster update --entry-dns-rm {shlex.quote(row.name)}`, and edit the records yourself",
            )


def _claim_problem(view: View, row: EntryName) -> ProblemView:
    name = shlex.quote(row.name)
    return ProblemView(
        level=ACT,
        kind="dns",
        subject=row.name,
        since=rfc3339(data_history(view).restored_at),
        what=f"the DNS records of {row.name} are waiting for a decision",
        why="the cluster was restored, and none of its former nodes has connected, so the original may still keep them",
        effect="they stay as they are, even if an entry node fails",
    ).with_remedies(
        f"if the original cluster is gone, run `stackd cluster update --entry-dns-add {name}`",
        f"if this is a trial, run `stackd cluster update --entry-dns-rm {name}`, which changes no record",
    )


def _provider_problem(view: View, row: EntryName) -> ProblemView:
    acme = view.cluster.acme if view.cluster is not None else None
    remedy = "run `stackd cluster update --acme-email ADDRESS --acme-dns PROVIDER`"
    if acme is not None and acme.dns_provider:
        remedy = f"check the provider, and correct its options with `stackd secret update {acme.dns_secret} FILE`"
    return ProblemView(
        level=ACT,
        kind="dns",
        subject=row.name,
        since=rfc3339(row.failing_since),
        what=f"the DNS records of {row.name} can't be updated",
        why=row.error,
        effect="they stay as they are, even if an entry node fails",
        code="entry.hook.failed",
        next=remedy,
    )


def _lack_of_addresses(row: EntryName, addresses: set[str]) -> str:
    for record in row.published:
        if not any(can_replace(other, record.address) for other in (*addresses, *row.others)):
            return f"{record.address} is no longer listed, and stays because no entry node has an address to replace it"
    return "" if addresses else "no entry node has a public address"


def dns_progress(view: View, node: Node, now: Instant) -> DnsProgress:
    """Return how far DNS has followed a node's availability. Every wait ends by itself."""
    rows = entry_names(view)
    if not rows or not public_addresses(node.labels):
        return DnsProgress()
    if node.availability is Availability.DRAIN:
        steps = [_withdrawal(view, node, row, now) for row in rows]
    else:
        steps = [_return(view, node, row, now) for row in rows]
    wait = next((step.wait for step in steps if step.wait), "")
    return DnsProgress(wait, "; ".join(step.warning for step in steps if step.warning))


def _withdrawal(view: View, node: Node, row: EntryName, now: Instant) -> DnsProgress:
    name = node_name(view, node.id)
    if awaits_claim(view, row.name):
        return DnsProgress(warning=f"{row.name} may still point at {name}: its records are left alone since the restore")
    addresses = public_addresses(node.labels)
    records = [record for record in row.records if record.address in addresses]
    published = [record.address for record in records if record.is_published]
    is_unread = node in entry_nodes(view) and row.name in listed_names(view) and len(records) < len(addresses)
    if (published or is_unread) and _keeps_failing(row, now):
        return DnsProgress(warning=f"{row.name} may still point at {name}: {row.error}")
    substitutes = [one for other in entry_nodes(view) if _may_serve(view, other) for one in public_addresses(other.labels)]
    if not all(any(can_replace(other, address) for other in substitutes) for address in published):
        return DnsProgress(warning=f"{row.name} still points at {name}, because no other entry node can take its visitors")
    if is_unread or set(published).difference(substitutes):
        return DnsProgress(wait=f"withdrawing it from {row.name}")
    withdrawn_at = max((record.changed_at for record in records if not record.is_published), default=0)
    seconds = (now - withdrawn_at) / SECOND
    if seconds < min(row.ttl_seconds, MAX_TTL_WAIT_SECONDS):
        return DnsProgress(wait=f"waiting for resolvers to forget it (the TTL of {row.name} is {row.ttl_seconds} s)")
    if seconds < row.ttl_seconds:
        return DnsProgress(warning=f"resolvers may still have {name} for {row.name}, whose TTL is {row.ttl_seconds} s")
    return DnsProgress()


def _return(view: View, node: Node, row: EntryName, now: Instant) -> DnsProgress:
    is_wanted = row.name in listed_names(view) and node in entry_nodes(view) and _may_serve(view, node)
    is_missing = set(public_addresses(node.labels)).difference(record.address for record in row.published)
    if is_wanted and is_missing and not _keeps_failing(row, now) and not awaits_claim(view, row.name):
        return DnsProgress(wait=f"adding it to {row.name}")
    return DnsProgress()
