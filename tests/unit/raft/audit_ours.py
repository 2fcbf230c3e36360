"""The audit cluster built from stackd's hardened Raft nodes. See `audit_stock.py` for its purpose."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping, Sequence
from random import Random
from typing import Any

import msgspec
import pytest

from stackd.base.levels import FEATURE_LEVEL, OLDEST_LEVEL
from stackd.raft.entry import Entry
from stackd.raft.frame import RaftIdentity
from stackd.raft.membership import Membership
from stackd.raft.message import (
    AppendEntries,
    AppendEntriesResponse,
    InstallSnapshot,
    TimeoutNow,
    VoteRequest,
    VoteResponse,
    decode_message,
    encode_message,
)
from stackd.raft.node import Node, Settings, Ticket
from stackd.raft.peers import Connected, Disconnected, Hello, PeerEvent, Received
from stackd.raft.wal import WriteAheadLog
from tests.support.builders.raft import SEALER
from tests.support.raft.memory_disk import MemoryDisk
from tests.unit.raft.audit_cluster import Cluster, InFlightMessage, Outcome

_KINDS = {
    AppendEntries: "append",
    AppendEntriesResponse: "ack",
    VoteRequest: "vote",
    VoteResponse: "granted",
    InstallSnapshot: "snapshot",
    TimeoutNow: "transfer",
}


class NoElections(Random):
    """A random generator that makes election timeouts effectively infinite, so that the scenario chooses the candidates."""

    def uniform(self, a: float, b: float) -> float:
        return 1e12


class ManualPeers:
    """A `Peers` implementation that queues messages in the cluster for the scenario to deliver."""

    def __init__(self, me: str, cluster: HardenedCluster) -> None:
        self.me = me
        self.events: list[PeerEvent] = []
        self._cluster = cluster

    def send(self, peer: str, message: bytes) -> None:
        kind = type(decode_message(message))
        self._cluster.send(self.me, peer, _KINDS.get(kind, kind.__name__), message)

    def set_peers(self, addresses: Mapping[str, str]) -> None:
        pass

    def poll(self, timeout: float | None) -> Sequence[PeerEvent]:
        events, self.events = self.events, []
        return events

    def wake(self) -> None:
        pass

    def close(self) -> None:
        pass


class Member:
    """A hardened Raft node with its disk and applied values."""

    def __init__(self, name: str, cluster: HardenedCluster, initial: Membership, disk: MemoryDisk, feature_level: int) -> None:
        self.disk = disk
        self.peers = ManualPeers(name, cluster)
        self.values: list[bytes] = []
        self.hello = Hello(node=name, cluster="audit", feature_level=feature_level)
        self.node = Node(
            disk,
            SEALER,
            RaftIdentity("audit", name),
            self.peers,
            initial=initial,
            clock=lambda: cluster.now,
            random=NoElections(1),
            settings=Settings(kept_entries=0, feature_level=feature_level),
        )
        content = self.node.open()
        self.values += content.split(b"\n") if content else []

    def tick(self) -> None:
        self.node.tick()
        for item in self.node.take_output().items:
            if not isinstance(item, Entry):
                self.values = item.content.split(b"\n") if item.content else []
            elif item.data:
                self.values.append(item.data)


class HardenedCluster(Cluster):
    """An audit cluster of hardened nodes. Members named in `newer` support one more feature level than the others."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch, names: str = "ABC", *, newer: str = "", **conf: Any) -> None:
        super().__init__()
        self.newer = newer
        self.initial = Membership(epoch=0, voters=tuple((name, f"{name}:1") for name in names), feature_level=OLDEST_LEVEL)
        self._pending: list[tuple[Ticket, Outcome, Callable[[], None] | None]] = []
        for name in names:
            disk = MemoryDisk()
            WriteAheadLog.create(disk, SEALER, RaftIdentity("audit", name))
            self.members[name] = self._member(name, disk)
        for name in names:
            self.rejoin(name)

    def _member(self, name: str, disk: MemoryDisk) -> Member:
        return Member(name, self, self.initial, disk, FEATURE_LEVEL if name in self.newer else OLDEST_LEVEL)

    def restart(self, name: str, disk: MemoryDisk | None = None) -> None:
        """Restart a member from `disk`, or by default from its own disk after a simulated SIGKILL."""
        self.isolate(name)
        self.members[name] = self._member(name, disk or self.members[name].disk.after_kill())
        self.rejoin(name)

    def node(self, name: str) -> Node:
        node: Node = self.members[name].node
        return node

    def tick(self, name: str) -> None:
        self.members[name].tick()
        waiting, self._pending = self._pending, []
        for ticket, outcome, then in waiting:
            if not ticket.is_done:
                self._pending.append((ticket, outcome, then))
                continue
            outcome.state = "committed" if ticket.error is None else "failed"
            outcome.why = ticket.error.code if ticket.error is not None else ""
            if then:
                self._guarded(then)

    def _guarded(self, act: Callable[[], None]) -> None:
        try:
            act()
        except Exception as error:
            self.errors.append(error)

    def deliver(self, flight: InFlightMessage) -> None:
        self.members[flight.receiver].peers.events.append(Received(flight.sender, flight.message))
        self.tick(flight.receiver)

    def deliver_in_one_tick(self, flights: list[InFlightMessage]) -> None:
        """Deliver all the messages so that each receiver handles them in a single tick."""
        for flight in flights:
            self.members[flight.receiver].peers.events.append(Received(flight.sender, flight.message))
        for receiver in sorted({flight.receiver for flight in flights}):
            self.tick(receiver)

    def notify_connection(self, name: str, peer: str, *, is_up: bool) -> None:
        event = Connected(peer, self.members[peer].hello) if is_up else Disconnected(peer)
        self.members[name].peers.events.append(event)
        self.tick(name)

    def campaign(self, name: str) -> None:
        self.node(name)._raft._SyncObj__raftElectionDeadline = -math.inf
        self.tick(name)

    def propose(self, name: str, data: bytes, then: Callable[[], None] | None = None) -> Outcome:
        outcome = Outcome()
        node = self.node(name)
        self._pending.append((node.propose(data, node.term), outcome, then))
        return outcome

    def add_member(self, leader: str, name: str) -> None:
        self.node(leader).add(name, f"{name}:1")

    def remove_member(self, leader: str, name: str) -> Outcome:
        outcome = Outcome()
        self._pending.append((self.node(leader).remove(name), outcome, None))
        return outcome

    def request_to_add(self, sender: str, receiver: str, name: str) -> InFlightMessage:
        """Return the equivalent of pysyncobj's add request. stackd's protocol has no such message."""
        return InFlightMessage(sender, receiver, "request", msgspec.msgpack.encode({"type": "apply_command", "command": name}))

    def use_newest_version(self, leader: str) -> None:
        """Do nothing: the leader raises the feature level automatically once every member supports it."""

    def transfer(self, leader: str, to: str) -> None:
        self.node(leader).transfer_leadership(to)

    def begin_snapshot(self, name: str) -> None:
        self.node(name).begin_snapshot(self.node(name).applied_index)

    def compact(self, name: str) -> None:
        member = self.members[name]
        job = member.node.begin_snapshot(member.node.applied_index)
        assert job is not None
        job.snapshots.write(job.position, [b"\n".join(member.values)], job.membership)
        member.node.finish_snapshot(job)

    def leads(self, name: str) -> bool:
        return self.node(name).leads

    def term(self, name: str) -> int:
        return self.node(name).term

    def last_index(self, name: str) -> int:
        return self.node(name).last.index

    def commit_index(self, name: str) -> int:
        return self.node(name).commit_index

    def match_index(self, leader: str, follower: str) -> int:
        return self.node(leader)._raft.match_index(follower)

    def applied(self, name: str) -> list[bytes]:
        return list(self.members[name].values)

    def voters(self, name: str) -> set[str]:
        return set(self.node(name).membership.voter_ids)

    def poison(self, value: bytes) -> None:
        """Do nothing: a node only publishes entries, so an error in the consumer cannot affect it."""

    def vote_request(self, sender: str, receiver: str, term: int) -> InFlightMessage:
        message = VoteRequest(epoch=0, term=term, last_index=0, last_term=0)
        return InFlightMessage(sender, receiver, "vote", encode_message(message))

    def granted_vote(self, sender: str, receiver: str, term: int) -> InFlightMessage:
        return InFlightMessage(sender, receiver, "granted", encode_message(VoteResponse(epoch=0, term=term)))
