"""Admission of the nodes' reports about their copies of mirrors (design/mirrors)."""

from __future__ import annotations

from msgspec.structs import replace

from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import Applied, ReportMirrors
from stackd.engine.mirrors.disputes import adopt, dispute
from stackd.engine.state.draft import Draft
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.values.mirrors import MirrorPhase, MirrorReport


def report_mirrors(draft: Draft, given: ReportMirrors) -> Applied:
    """Store what a node says about its copies, in place of all that it has said before."""
    if given.node_id not in draft.nodes or not draft.supports(Mirror.needs_level):
        return Applied(changed=False)
    before = draft.savepoint()
    reports = {report.mirror: replace(report, node_id=given.node_id) for report in given.reports}
    for key, report in sorted(reports.items()):
        mirror = draft.mirrors.get(key)
        if mirror is None:
            adopt(draft, report)
        elif not mirror.is_disputed and report.order.epoch >= mirror.order.epoch and report.order != mirror.order:
            dispute(draft, mirror, "a node has a later order than the cluster's record")
    for mirror in list(draft.mirrors.values()):
        if mirror.id not in given.unknown:
            draft.put(_with_report(mirror, given.node_id, reports.get(mirror.id)))
    return Applied(changed=draft.savepoint() != before)


def _with_report(mirror: Mirror, node_id: NodeId, report: MirrorReport | None) -> Mirror:
    reports = [other for other in mirror.reports if other.node_id != node_id]
    discarded = set(mirror.discarded)
    if report is None:
        discarded.discard(node_id)
    else:
        reports.append(report)
        if mirror.is_retired and not mirror.is_disputed and report.order.phase is MirrorPhase.CREATING:
            discarded.add(node_id)  # it has never had any data
    return replace(
        mirror,
        reports=tuple(sorted(reports, key=lambda one: one.node_id)),
        discarded=tuple(sorted(discarded)),
        unheard=tuple(other for other in mirror.unheard if other != node_id),
    )
