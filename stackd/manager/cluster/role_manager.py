"""Reconciliation of Raft membership with the desired roles of nodes (semantics 14).

- A promoted node gets a manager certificate, asks to be added (`Cluster.add`) and starts its member. It is a learner until it
  has caught up, and then a voter.
- A demoted node is removed from Raft. A demoted leader first transfers leadership, and its successor removes it. Only then does
  the node's next certificate make it a worker.

Each pass reads the store and the membership afresh, so a change of leader is safe at any point. A member is removed only if the
remaining members have a quorum.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence

from stackd.base.errors import Refused
from stackd.base.ids import NodeId
from stackd.engine.admit.inputs import RaiseLevel, ReportManagers
from stackd.engine.state.values import ManagerStatus, Role
from stackd.engine.state.view import View
from stackd.manager.core.interfaces import Submit
from stackd.manager.core.peers import ManagerPeers, parse_raft_address
from stackd.raft.consensus import Cluster, Member

MEMBER_POLL_SECONDS = 1.0
"""Poll interval for Raft members. No log entry announces that a manager has become unreachable."""


class RoleManager:
    """Removes demoted managers from Raft, at most one per pass. Also records in the cluster state each Raft member's status and
    the newest feature level (compatibility version) that all managers support.

    Runs only on the leader.
    """

    def __init__(self, view: Callable[[], View], submit: Submit, consensus: Cluster, managers: ManagerPeers) -> None:
        self._view = view
        self._submit = submit
        self._consensus = consensus
        self._managers = managers

    async def reconcile(self) -> None:
        """Run one pass that reconciles Raft membership with the nodes' desired roles. Raises Raft's errors; the next pass
        retries.
        """
        members = await self._consensus.members()
        await self._report(members)
        await self._raise_feature_level()
        unwanted = [NodeId(member.node) for member in members if self._must_leave(NodeId(member.node))]
        if not unwanted:
            return
        others = [node for node in unwanted if node != self._managers.me]
        if others:
            await self._consensus.remove(others[0])
        else:
            await self._consensus.transfer_leadership()

    def _must_leave(self, node_id: NodeId) -> bool:
        """Return True if a Raft member must be removed because its node was demoted or deleted. This manager stays if it has no
        node record, because a cluster's first manager becomes leader before its node is registered.
        """
        node = self._view().nodes.get(node_id)
        return node.role is not Role.MANAGER if node is not None else node_id != self._managers.me

    async def _raise_feature_level(self) -> None:
        """Raise the cluster's feature level, the version number that enables newer features, to the highest that all managers
        support.
        """
        cluster, level = self._view().cluster, self._consensus.feature_level()
        if cluster is not None and cluster.feature_level < level:
            await self._submit(RaiseLevel(level=level, recoveries=self._consensus.epoch))

    async def _report(self, members: Sequence[Member]) -> None:
        current = {NodeId(member.node): status_of(member) for member in members}
        statuses = self._view().node_statuses.values()
        if any(status.manager != current.get(status.id) for status in statuses):
            await self._submit(ReportManagers(managers=tuple(sorted(current.items()))))


def status_of(member: Member) -> ManagerStatus:
    """Convert a Raft member to its stored status."""
    address = parse_raft_address(member.address)
    return ManagerStatus(
        address=str(address) if address is not None else "",
        voter=member.is_voter,
        reachable=member.is_connected,
        leader=member.is_leader,
    )


def check_demotion(members: Sequence[Member], node: NodeId, name: str) -> None:
    """Check that `node` can be demoted, which requires that the remaining managers have a reachable quorum. `members` is the
    Raft membership as the leader sees it.

    Raises Refused with node.demote.last or node.demote.quorum.
    """
    voters = {member.node: member for member in members if member.is_voter}
    if node not in voters:
        return
    remaining = [member for member in voters.values() if member.node != node]
    if not remaining:
        hint = "promote another node first, or run `stackd cluster leave --force` on this manager to dissolve the cluster"
        raise Refused("node.demote.last", f"{name} is the only manager", hint=hint)
    reachable = [member for member in remaining if member.is_connected]
    if 2 * len(reachable) <= len(remaining):
        raise Refused(
            "node.demote.quorum",
            f"without {name}, only {len(reachable)} of the {len(remaining)} remaining managers would be reachable, which "
            "is not a quorum",
            hint="bring the unreachable managers back first, or demote an unreachable one instead (`stackd node ls`)",
        )
