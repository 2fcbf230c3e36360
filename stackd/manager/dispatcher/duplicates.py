"""Keeps a node's place for the host that has it, when a copy of the node's data directory connects from another host.

An agent closes its session before it opens the next. So if the present session still answers while another host says hello,
two hosts are alive. The second stays refused for as long as it keeps trying, also while the first restarts.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Mapping

from stackd.api.agent.messages import DUPLICATE_NODE
from stackd.base.errors import Refused, StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import (
    ReportDuplicates,
)
from stackd.engine.state.values import NodeState
from stackd.engine.state.values.data_identity import (
    AgentHost,
)
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import Submit
from stackd.manager.dispatcher.session import AgentSession

log = logging.getLogger(__name__)

PROBE_SECONDS = 2.0
"""Time that the present session has to prove that its host is alive."""

FORGET_SECONDS = 30.0
"""Time after which a refused host that no longer tries to connect is forgotten. An agent tries at least every 8 seconds."""

DUPLICATES_MAX = 16
"""Maximum number of refused hosts that are remembered for one node."""


class DuplicateGuard:
    """Decides whether a host may open a session for a node, during one leader term."""

    def __init__(self, view: View, submit: Submit, sessions: Mapping[NodeId, AgentSession]) -> None:
        self._sessions = sessions
        self._view = view
        self._submit = submit
        self._refused: dict[NodeId, dict[AgentHost, float]] = {
            status.id: dict.fromkeys(status.duplicates, _now()) for status in view.node_statuses.values() if status.duplicates
        }
        """The event loop time of each refused host's last attempt."""
        self._added = asyncio.Event()

    async def check(self, node_id: NodeId, host: AgentHost) -> None:
        """Raise StackdError unless `host` may take the place of the node's present session."""
        if host not in self._refused.get(node_id, ()):
            if not await self._is_another_host_alive(node_id, host):
                return
            log.warning("refusing a second host with a node's identity: node=%s address=%s", node_id, host.address)
        hosts = self._refused.setdefault(node_id, {})
        if host in hosts or len(hosts) < DUPLICATES_MAX:
            hosts[host] = _now()
        self._added.set()
        await self._store(node_id)
        status, present = self._view.node_statuses.get(node_id), self._sessions.get(node_id)
        # Two daemons on one kernel may see the same containers, which the refused one must then leave alone.
        code = DUPLICATE_NODE if present is not None and present.host.boot != host.boot else "api.access.denied"
        raise Refused(code, f"another host, at {status.address if status else '?'}, has this node's identity")

    async def _is_another_host_alive(self, node_id: NodeId, host: AgentHost) -> bool:
        """Return True if another host answers for the node. Raises Unavailable while one may still do so."""
        present = self._sessions.get(node_id)
        if present is not None and present.host != host and await present.responds(PROBE_SECONDS):
            return True
        status = self._view.node_statuses.get(node_id)
        if (session := self._sessions.get(node_id)) is not None:
            boot, address = session.host.boot, session.host.address
        elif status is not None and status.state is not NodeState.DOWN and status.manager is None:
            boot, address = status.description.boot, status.address  # its daemon, or the leader, may be restarting
        else:
            return False
        if boot in ("", host.boot) or address == host.address:
            return False
        raise Unavailable("manager.node.silent", f"waiting until this node's previous host, at {address}, counts as down")

    async def run(self) -> None:
        """Forget the refused hosts that have stopped trying, until cancelled."""
        while True:
            if not self._refused:
                self._added.clear()
                await self._added.wait()
            await asyncio.sleep(FORGET_SECONDS / 6)
            for node_id in list(self._refused):
                self._refused[node_id] = {
                    host: at for host, at in self._refused[node_id].items() if _now() - at < FORGET_SECONDS
                }
                try:
                    await self._store(node_id)
                except StackdError as error:
                    log.info("failed to store a node's duplicates, retrying: error=%s", error)
                    continue
                if not self._refused[node_id]:
                    del self._refused[node_id]

    async def _store(self, node_id: NodeId) -> None:
        status, hosts = self._view.node_statuses.get(node_id), tuple(self._refused[node_id])
        if status is not None and status.duplicates != hosts:
            await self._submit(ReportDuplicates(node_id=node_id, hosts=hosts))


def _now() -> float:
    return asyncio.get_running_loop().time()
