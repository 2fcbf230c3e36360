"""This manager's current view of the managers, their addresses and the leader.

Every call queries Raft and nothing is cached, so an election requires no update.
"""

from __future__ import annotations

from stackd.api.transport.addresses import ManagerAddress
from stackd.base.errors import StackdError, Unavailable
from stackd.base.ids import NodeId
from stackd.raft.consensus import Cluster

_NO_LEADER_HINT = (
    "try again in a moment; if this persists, run `stackd cluster info` on a manager to see which managers it reaches"
)


class ManagerPeers:
    """The cluster's managers, as seen by the manager `me`."""

    def __init__(self, me: NodeId, consensus: Cluster) -> None:
        self.me = me
        self._consensus = consensus

    @property
    def leader(self) -> NodeId:
        """Return the leader's node ID, or "" if no leader is known."""
        return NodeId(self._consensus.known_leader)

    @property
    def is_leader(self) -> bool:
        return self.leader == self.me

    @property
    def is_follower(self) -> bool:
        """Return True if this manager is in contact with another manager that is the leader."""
        return self.leader not in ("", self.me)

    @property
    def leader_address(self) -> str:
        """Return the address at which agents connect to the leader, or "" if there is no leader or it does not listen on the
        network.
        """
        address = self.address_of(self.leader)
        return str(address) if address is not None else ""

    def remote_leader(self) -> ManagerAddress | None:
        """Return the leader's address, or None if this manager is the leader. Raises Unavailable("manager.no_leader")."""
        if self.is_leader:
            return None
        address = self.address_of(self.leader)
        if address is None:
            raise Unavailable("manager.no_leader", "the cluster currently has no leader", hint=_NO_LEADER_HINT)
        return address

    def address_of(self, node: NodeId) -> ManagerAddress | None:
        return parse_raft_address(self._consensus.known_addresses.get(node, ""))

    def addresses(self) -> tuple[ManagerAddress, ...]:
        """Return the addresses of all managers that listen on the network, with the leader first."""
        known = self._consensus.known_addresses
        ordered = sorted(known, key=lambda node: (node != self.leader, node))
        found = (parse_raft_address(known[node]) for node in ordered)
        return tuple(address for address in found if address is not None)


def parse_raft_address(text: str) -> ManagerAddress | None:
    """Derive a manager's address from the address of its Raft transport. Return None for a standalone manager, which does not
    listen on the network.
    """
    try:
        return ManagerAddress.of_consensus(text) if text else None
    except StackdError:
        return None
