"""Tests of several `ClusterMember` instances with real threads and disks, connected in memory within one process."""

from __future__ import annotations

import asyncio
import os
import threading
import time
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any

import pytest

from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import pairs
from stackd.raft.consensus import InstalledSnapshot, Member, NotLeader, OutcomeUnknown, SnapshotView
from stackd.raft.directory import open_directory
from stackd.raft.entry import Entry
from stackd.raft.frame import RaftIdentity
from stackd.raft.member import ClusterMember
from stackd.raft.membership import Membership, decode_membership
from stackd.raft.settings import DEFAULT_SETTINGS, Settings
from tests.support.builders.raft import SEALER
from tests.support.raft.streams import Network

WAIT_SECONDS = 40.0
LONG_ELECTION_TIMEOUTS: dict[str, Any] = {"election_min_seconds": 1.5, "election_max_seconds": 2.0}
"""Long election timeouts. On a busy machine, a slow sync would otherwise trigger an election that the tests do not expect."""
THREE = Membership(epoch=0, voters=pairs({name: f"{name}:1" for name in "abc"}), feature_level=FEATURE_LEVEL)


@dataclass
class RunningMember:
    """A started member, with the entries and leadership changes that it has reported."""

    name: str
    member: ClusterMember
    items: list[Entry | InstalledSnapshot] = field(default_factory=list)
    leads: int = 0
    """The term in which this member is the leader, or 0."""

    @property
    def data(self) -> list[bytes]:
        return [item.data for item in self.items if isinstance(item, Entry) and item.data]

    async def follow_entries(self) -> None:
        async for item in self.member.committed():
            self.items.append(item)

    async def follow_role(self) -> None:
        async for role in self.member.leadership():
            self.leads = role.term if role.is_leader else 0


class Cluster:
    """A set of Raft members that share one event loop."""

    def __init__(self, path: Path, group: asyncio.TaskGroup, settings: Settings) -> None:
        self.network = Network()
        self.running: dict[str, RunningMember] = {}
        self._path = path
        self._group = group
        self._settings = settings

    async def start(self, name: str, initial: Membership = THREE) -> RunningMember:
        directory = open_directory(self._path / name, SEALER, RaftIdentity("cluster1", name))
        member = ClusterMember(
            directory.disk,
            SEALER,
            directory.identity,
            peers=self.network.join(name),
            initial=initial,
            settings=self._settings,
        )
        self.running[name] = running = RunningMember(name, member)
        await member.start()
        self._group.create_task(running.follow_entries())
        self._group.create_task(running.follow_role())
        return running

    async def stop(self, name: str) -> None:
        await self.running.pop(name).member.close()

    async def until(self, condition: Callable[[], bool]) -> None:
        async with asyncio.timeout(WAIT_SECONDS):
            while not condition():
                await asyncio.sleep(0.005)

    async def leader(self) -> RunningMember:
        await self.until(lambda: any(running.leads for running in self.running.values()))
        return max(self.running.values(), key=lambda running: running.leads)

    async def write(self, *data: bytes) -> None:
        """Commit `data` through the leader, retrying if leadership has just changed on a busy machine."""
        while True:
            leader = await self.leader()
            try:
                await leader.member.propose(data[0], leader.leads)
                break
            except NotLeader:
                await asyncio.sleep(0.01)
        await asyncio.gather(*(leader.member.propose(one, leader.leads) for one in data[1:]))


@asynccontextmanager
async def a_cluster(path: Path, names: str = "abc", settings: Settings = DEFAULT_SETTINGS) -> AsyncIterator[Cluster]:
    async with asyncio.TaskGroup() as group:
        cluster = Cluster(path, group, replace(settings, **LONG_ELECTION_TIMEOUTS))
        try:
            for name in names:
                await cluster.start(name)
            yield cluster
        finally:
            for name in list(cluster.running):
                await cluster.stop(name)


def run(scenario: Callable[[], Awaitable[None]]) -> None:
    asyncio.run(asyncio.wait_for(scenario(), 100))  # type: ignore[arg-type]


def test_raft_cluster_applies_acknowledged_entries_in_the_same_order_on_every_member(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with a_cluster(tmp_path) as cluster:
            written = [b"%d" % number for number in range(500)]
            await cluster.write(*written)
            await cluster.until(lambda: all(len(running.data) == 500 for running in cluster.running.values()))
            assert [running.data for running in cluster.running.values()] == [written] * 3

    run(scenario)


def test_stopped_raft_leader_is_replaced_and_rejoins_as_a_follower(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with a_cluster(tmp_path) as cluster:
            await cluster.write(b"1")
            old = await cluster.leader()
            await cluster.stop(old.name)
            await cluster.write(b"2")
            back = await cluster.start(old.name)
            await cluster.until(lambda: back.data == [b"1", b"2"])
            assert back.leads == 0

    run(scenario)


def test_partitioned_raft_leader_fails_its_pending_proposals(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with a_cluster(tmp_path) as cluster:
            await cluster.write(b"1")
            old = await cluster.leader()
            term = old.leads
            cluster.network.isolate(old.name)
            with pytest.raises(OutcomeUnknown):
                await old.member.propose(b"lost", term)
            await cluster.until(lambda: not old.leads)
            with pytest.raises(NotLeader):
                await old.member.propose(b"refused", term)
            with pytest.raises(NotLeader):
                await old.member.read_barrier()
            await cluster.write(b"2")
            cluster.network.isolate()
            await cluster.until(lambda: old.data == [b"1", b"2"])

    run(scenario)


def test_lagging_raft_member_catches_up_from_a_snapshot(tmp_path: Path) -> None:
    async def scenario() -> None:
        content = bytes(range(256)) * 4096
        async with a_cluster(tmp_path, settings=Settings(kept_entries=0)) as cluster:
            await cluster.write(b"1")
            leader = await cluster.leader()
            lagging = next(running for running in cluster.running.values() if running is not leader)
            cluster.network.isolate(lagging.name)
            await cluster.write(b"2", b"3")
            index = await leader.member.read_barrier()
            await leader.member.take_snapshot(SnapshotView(index, lambda: iter([content])))
            await cluster.write(b"4")
            cluster.network.isolate()
            await cluster.until(lambda: lagging.data[-1:] == [b"4"])
            assert InstalledSnapshot(index, content) in lagging.items
            await cluster.stop(lagging.name)
            again = await cluster.start(lagging.name)
            await cluster.until(lambda: again.data == [b"4"])

    run(scenario)


def test_raft_members_can_be_added_and_removed_while_the_cluster_accepts_writes(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with a_cluster(tmp_path) as cluster:
            await cluster.write(b"1")
            leader = await cluster.leader()
            membership = await leader.member.add("d", "d:1")
            new = await cluster.start("d", decode_membership(membership))
            await cluster.until(lambda: new.data == [b"1"])
            removed = next(name for name in "abc" if name != leader.name)
            assert {running.member.leader() for running in cluster.running.values()} == {leader.name}
            assert leader.member.feature_level() == FEATURE_LEVEL
            members: dict[str, Member] = {}
            while not ("d" in members and members["d"].is_voter):
                members = {member.node: member for member in await leader.member.members()}
            assert members[leader.name].is_leader
            await cluster.write(b"2")  # this also commits the earlier membership change
            await leader.member.remove(removed)
            error = await asyncio.wait_for(cluster.running[removed].member.wait_failed(), WAIT_SECONDS)
            assert error.code == "raft.member.removed"
            with pytest.raises(StackdError) as refused:
                await cluster.running[removed].member.propose(b"x", 1)
            assert refused.value.code == "raft.member.removed"
            await cluster.write(b"3")
            await cluster.until(lambda: new.data == [b"1", b"2", b"3"])

    run(scenario)


def test_leadership_transfer_loses_no_writes(tmp_path: Path) -> None:
    async def scenario() -> None:
        async with a_cluster(tmp_path) as cluster:
            acknowledged: list[bytes] = []

            async def write_through_it_all() -> None:
                for number in range(300):
                    data = b"%d" % number
                    while data not in acknowledged:
                        leader = await cluster.leader()
                        try:
                            await leader.member.propose(data, leader.leads)
                        except NotLeader, OutcomeUnknown:
                            await asyncio.sleep(0.001)
                        else:
                            acknowledged.append(data)

            writing = asyncio.create_task(write_through_it_all())
            for _ in range(3):
                leader = await cluster.leader()
                await leader.member.transfer_leadership()
                await cluster.until(lambda old=leader: not old.leads)  # type: ignore[misc]
            await asyncio.wait_for(writing, WAIT_SECONDS)
            for running in cluster.running.values():
                await cluster.until(lambda running=running: running.data[-1:] == [b"299"])  # type: ignore[misc]
                assert set(acknowledged) == set(running.data)

    run(scenario)


def test_idle_raft_cluster_sends_few_messages(tmp_path: Path) -> None:
    """Check that idle members wake only for heartbeats and do not poll."""

    async def scenario() -> None:
        async with a_cluster(tmp_path) as cluster:
            await cluster.write(b"1")
            before, began = cluster.network.messages, time.monotonic()
            await asyncio.sleep(1.0)
            assert cluster.network.messages - before < 60 * (time.monotonic() - began)

    run(scenario)


def test_leader_whose_disk_hangs_steps_down_and_rejoins_afterwards(tmp_path, monkeypatch):
    thawed, sync = threading.Event(), os.fdatasync

    async def scenario():
        async with a_cluster(tmp_path) as cluster:
            old = await cluster.leader()
            term = old.leads

            def hanging_sync(descriptor):
                if Path(f"/proc/self/fd/{descriptor}").resolve().is_relative_to(tmp_path / old.name):
                    thawed.wait()
                sync(descriptor)

            monkeypatch.setattr(os, "fdatasync", hanging_sync)
            proposal = asyncio.create_task(old.member.propose(b"hangs", term))
            try:
                await cluster.until(lambda: not old.leads)
                assert old.member.known_leader == ""
                with pytest.raises(NotLeader):
                    await old.member.read_barrier()
                await cluster.write(b"meanwhile")
            finally:
                thawed.set()
            await asyncio.gather(proposal, return_exceptions=True)
            await cluster.until(lambda: b"meanwhile" in old.data and bool(old.member.known_leader))
            assert old.leads != term

    run(scenario)


def test_leader_whose_event_loop_hangs_steps_down(tmp_path):
    async def scenario():
        async with a_cluster(tmp_path, settings=Settings(hung_loop_seconds=0.5)) as cluster:
            old = await cluster.leader()
            deadline = time.monotonic() + WAIT_SECONDS
            while old.member.known_leader == old.name:
                assert time.monotonic() < deadline
                threading.Event().wait(0.01)  # blocks the event loop
            await cluster.until(lambda: not old.leads)

    run(scenario)
