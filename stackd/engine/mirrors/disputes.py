"""Withholds a mirror's orders while its record may be older than what the nodes have stored, as after a restore."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.engine.mirrors.orders import emit, give_order, retire
from stackd.engine.mirrors.rules import recovered_order
from stackd.engine.state.draft import Draft
from stackd.engine.state.mirrors.waits import awaited_reports
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.values.data_identity import Candidacy
from stackd.engine.state.values.mirrors import MirrorOrder, MirrorPhase, MirrorReport
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_on


def dispute_all(draft: Draft, reason: str) -> None:
    for mirror in sorted(draft.mirrors.values(), key=lambda mirror: mirror.id):
        dispute(draft, mirror, reason)


def dispute(draft: Draft, mirror: Mirror, reason: str) -> Mirror:
    """Forget what a mirror's nodes have reported and what they were about to do, and wait for all nodes to report again."""
    unheard = tuple(sorted(node.id for node in draft.nodes.values()))
    if not mirror.is_retired and not mirror.is_disputed:
        emit(draft, mirror, "mirror.disputed", f"{reason}; waiting for the nodes' reports")
    mirror = replace(mirror, is_disputed=True, unheard=unheard, reports=(), discarded=(), is_switching=False)
    draft.put(mirror)
    return mirror


def adopt(draft: Draft, report: MirrorReport) -> Mirror:
    """Create the record of a mirror that only a node knows."""
    mirror = Mirror(
        id=report.mirror,
        number=report.number,
        order=report.order,
        size_bytes=report.order.size_bytes,
        phase_since=draft.now,
        incomplete_since=draft.now,
        volumes=report.assigned_volumes,
        reports=(report,),
    )
    is_unused = report.order.phase is MirrorPhase.CREATING
    if mirror.is_retired:
        draft.put(mirror)
    elif is_unused or _is_superseded(draft, mirror):
        retire(draft, mirror, "a node has a copy that the cluster doesn't use", deletes_copies=is_unused)
    else:
        _retire_rivals(draft, mirror)
        dispute(draft, mirror, "a node has a mirror that the cluster has no record of")
    return draft.mirrors.get(mirror.id) or mirror


def _is_superseded(view: View, mirror: Mirror) -> bool:
    """Return True if the volumes have gone on without a mirror: in another one, or after all its nodes were removed."""
    if any(rival.volumes for rival in _rivals(view, mirror)):
        return True
    copies = (copy for name in mirror.names for copy in view.copies_of(name))
    is_in_use = any(copy.holders and copy.node_id in view.nodes for copy in copies)
    return is_in_use and not any(node_id in view.nodes for node_id in mirror.nodes)


def _rivals(view: View, mirror: Mirror) -> list[Mirror]:
    others = (other for other in view.mirrors.values() if other.id != mirror.id and not other.is_retired)
    return sorted((other for other in others if not set(other.names).isdisjoint(mirror.names)), key=lambda other: other.id)


def _retire_rivals(draft: Draft, mirror: Mirror) -> None:
    for rival in _rivals(draft, mirror):
        retire(
            draft,
            rival,
            "a node has an earlier mirror of its volumes",
            deletes_copies=rival.order.phase is MirrorPhase.CREATING,
        )


def review_dispute(draft: Draft, mirror: Mirror) -> None:
    """End a dispute if the latest order is known."""
    if awaited_reports(draft, mirror):
        return
    answered = {node.id for node in draft.nodes.values()} - set(mirror.unheard)
    order = recovered_order(mirror.order, mirror.reports, answered)
    if order is None:
        return
    mirror = end_dispute(draft, mirror, order)
    if mirror.is_retired:
        return
    if not mirror.names:  # nothing would ever end it
        is_unused = not any(report.assigned_volumes for report in mirror.reports)
        retire(draft, mirror, "it has no volumes", deletes_copies=is_unused)
    else:
        emit(draft, mirror, "mirror.recovered", "the nodes have reported the mirror's latest state")


def end_dispute(draft: Draft, mirror: Mirror, order: MirrorOrder) -> Mirror:
    """Give a disputed mirror an order, and the volumes that were listed in it since, unless another mirror has them."""
    mirror = replace(mirror, is_disputed=False, unheard=())
    if not order.primary:
        mirror = replace(mirror, order=order, volumes=mirror.names, incoming=(), outgoing=())
        draft.put(mirror)
        return mirror
    report = mirror.report_of(order.primary)
    listed = {*mirror.volumes, *(report.assigned_volumes if report is not None else ())}
    volumes = tuple(sorted(name for name in listed if (other := draft.mirror_of(name)) is None or other.id == mirror.id))
    incoming = tuple(volume for volume in mirror.incoming if volume.name not in volumes)
    found = [copy for name in volumes if (copy := copy_on(draft, name, order.primary)).identity and not copy.holders]
    mirror = give_order(draft, replace(mirror, volumes=volumes, incoming=incoming, outgoing=()), order)
    for copy in found:  # the record that has followed the primary is older than the mark that this node has reported
        moved = copy_on(draft, copy.name, order.primary)
        candidacy = None if moved.holders else Candidacy.FOUND
        draft.put(
            replace(moved, identity=copy.identity, confirmed=None, writers=copy.writers or moved.writers, candidacy=candidacy)
        )
    return mirror
