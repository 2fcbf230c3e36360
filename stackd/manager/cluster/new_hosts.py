"""Has the nodes probe the ports of a host that is about to join (`net.probes.new_host`)."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from stackd.api.agent.messages import SEND_PROBES
from stackd.api.agent.new_hosts import SendProbesRequest
from stackd.api.control.new_hosts import PROBE_HOST, ProbeHostRequest, SentProbes
from stackd.api.rpc.method import Caller
from stackd.api.rpc.router import handles
from stackd.api.transport.addresses import DEFAULT_PORT, ip_version
from stackd.base.errors import Refused, Unavailable
from stackd.engine.state.model import Node
from stackd.engine.state.networks.encryption import target_stage
from stackd.engine.state.values import Role
from stackd.engine.state.values.tunnel_stage import TunnelStage
from stackd.engine.state.view import View
from stackd.manager.dispatcher.session import SessionLookup
from stackd.net.constants import WIREGUARD_PORT, vxlan_port
from stackd.net.probes.new_host import TCP, UDP, Port

_SENDERS_MAX = 32
_ANSWER_SECONDS = 4.0


def needed_ports(sender: Role, receiver: Role, *, is_encrypted: bool) -> tuple[Port, ...]:
    """Return the ports of a node that another node must reach."""
    traffic = (WIREGUARD_PORT if is_encrypted else vxlan_port(), UDP)
    control, consensus, joiners = ((DEFAULT_PORT + offset, TCP) for offset in range(3))
    if sender is Role.MANAGER and receiver is Role.MANAGER:
        return (control, consensus, joiners, traffic)
    if Role.MANAGER in (sender, receiver):
        return (control, traffic)
    return (traffic,)


class NewHostHandlers:
    def __init__(self, view: Callable[[], View], session_of: SessionLookup) -> None:
        self._view = view
        self._session_of = session_of

    @handles(PROBE_HOST)
    async def probe_host(self, request: ProbeHostRequest, caller: Caller) -> SentProbes:
        """Have the nodes send probes, the managers first. A node that is away or outdated sends none."""
        if not ip_version(request.host):
            raise Refused("api.address.bad", f'cannot probe "{request.host}": it is not an IP address')
        nodes = sorted(self._view().nodes.values(), key=lambda node: (node.role is not Role.MANAGER, node.id))
        sent = await asyncio.gather(*(self._send_from(node, request) for node in nodes[:_SENDERS_MAX]))
        return SentProbes(items=tuple(probe for probes in sent for probe in probes))

    async def _send_from(self, node: Node, request: ProbeHostRequest) -> list[tuple[str, Port]]:
        ports = needed_ports(node.role, request.role, is_encrypted=target_stage(self._view()) is TunnelStage.ON)
        query = SendProbesRequest(sender=node.id, host=request.host, ports=ports)
        try:
            await self._session_of(node.id).queries.ask(SEND_PROBES, query, _ANSWER_SECONDS)
        except Unavailable:
            return []
        return [(node.id, port) for port in ports]
