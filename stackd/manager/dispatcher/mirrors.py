"""Exchanges a node's mirror assignments and reports with its agent (design/mirrors)."""

from __future__ import annotations

import asyncio
import hmac
from collections.abc import Iterator

from stackd.api.agent.mirrors import MirrorAssignments, MirrorReports
from stackd.base.errors import Unavailable
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import ReportMirrors
from stackd.engine.state.model import Service
from stackd.engine.state.model.mirrors import Mirror
from stackd.engine.state.status import NodeStatus, Volume
from stackd.engine.state.store import Changes
from stackd.engine.state.values.mirrors import MirrorAssignment, MirrorPhase
from stackd.engine.state.view import View
from stackd.engine.state.volumes.copies import copy_on
from stackd.manager.core.interfaces import Submit
from stackd.manager.dispatcher.reports import OVERLOAD_SECONDS

SECRET_LENGTH = 48
"""Number of characters in the secret by which a mirror's nodes know each other. DRBD takes at most 63."""


def mirror_assignments(view: View, node_id: NodeId, key: bytes) -> tuple[MirrorAssignment, ...]:
    """Return the assignments of the mirrors that name a node, or of which it has a copy. Their secrets derive from `key`."""
    own = (mirror for mirror in view.mirrors.values() if node_id in mirror.nodes or mirror.report_of(node_id) is not None)
    return tuple(_assignment(view, mirror, node_id, key) for mirror in sorted(own, key=lambda mirror: mirror.id))


def _assignment(view: View, mirror: Mirror, node_id: NodeId, key: bytes) -> MirrorAssignment:
    order = mirror.order
    volumes = () if mirror.is_retired else _listed_volumes(view, mirror)
    if mirror.is_disputed:
        return MirrorAssignment(mirror=mirror.id, number=mirror.number, order=None, volumes=volumes)
    if node_id not in mirror.nodes:
        removes_files = node_id in mirror.discarded
        return MirrorAssignment(
            mirror=mirror.id, number=mirror.number, order=order, volumes=volumes, removes_files=removes_files
        )
    peer = order.secondary if node_id == order.primary else order.primary
    return MirrorAssignment(
        mirror=mirror.id,
        number=mirror.number,
        order=order,
        address=_tunnel_address(view, node_id),
        peer_address=_tunnel_address(view, peer),
        secret=hmac.new(key, mirror.id.encode(), "sha256").hexdigest()[:SECRET_LENGTH],
        reserve_bytes=mirror.size_bytes,
        volumes=volumes,
        incoming=() if order.phase is MirrorPhase.CREATING else mirror.incoming,
        outgoing=tuple(name for name in mirror.outgoing if name in volumes),
    )


def _listed_volumes(view: View, mirror: Mirror) -> tuple[str, ...]:
    """Return a mirror's volumes without those that a user is deleting. A node deletes none that is listed."""
    return tuple(name for name in mirror.volumes if not copy_on(view, name, mirror.order.primary).removing)


def _tunnel_address(view: View, node_id: NodeId) -> str:
    status = view.node_statuses.get(node_id)
    return status.tunnel_address if status is not None else ""


class MirrorChanges:
    """Finds the nodes whose part in a mirror a log entry may have changed. It must notice every entry."""

    def __init__(self, view: View) -> None:
        self._view = view
        self._nodes = self._concerned_nodes()

    def notice(self, changes: Changes) -> list[NodeId]:
        if not self._nodes and not self._view.mirrors:
            return []
        is_deleted = any(table == "mirrors" for table, _ in changes.deletes)
        if not is_deleted and not any(isinstance(row, Mirror | NodeStatus | Service | Volume) for row in changes.puts):
            return []
        former, self._nodes = self._nodes, self._concerned_nodes()
        return sorted(former | self._nodes)

    def _concerned_nodes(self) -> set[NodeId]:
        nodes: set[NodeId] = set()
        for mirror in self._view.mirrors.values():
            nodes.update(mirror.nodes, mirror.unheard, (report.node_id for report in mirror.reports))
        return nodes


class NodeMirrors:
    """The mirrors' part of one agent's session. Only the latest assignments and the latest reports matter."""

    def __init__(self, view: View, node_id: NodeId, key: bytes, submit: Submit) -> None:
        self.is_stale = True
        """True if the node's assignments may have changed since they were sent."""
        self._view = view
        self._node_id = node_id
        self._key = key
        self._submit = submit
        self._sent: tuple[MirrorAssignment, ...] | None = None
        self._latest: MirrorReports | None = None
        self._has_news = asyncio.Event()

    def changes(self) -> Iterator[MirrorAssignments]:
        """Yield the node's assignments, unless it has them already. The first call always yields them."""
        if not self.is_stale:
            return
        self.is_stale = False
        if any(self._node_id in mirror.unheard for mirror in self._view.mirrors.values()):
            self._has_news.set()  # a dispute has dropped the reports, and the node repeats none
        assignments = mirror_assignments(self._view, self._node_id, self._key)
        if assignments != self._sent:
            self._sent = assignments
            yield MirrorAssignments(mirrors=assignments)

    def on_reports(self, message: MirrorReports) -> None:
        self._latest = message
        self._has_news.set()

    async def run(self) -> None:
        """Submit the node's latest reports whenever there are new ones, until cancelled."""
        while True:
            await self._has_news.wait()
            self._has_news.clear()
            latest = self._latest
            if latest is None or not (latest.reports or self._view.mirrors):
                continue
            try:
                await self._submit(ReportMirrors(node_id=self._node_id, reports=latest.reports, unknown=latest.unknown))
            except Unavailable:
                await asyncio.sleep(OVERLOAD_SECONDS)
                self._has_news.set()
