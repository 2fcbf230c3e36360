"""Chaos test of Raft with real processes: `make chaos-raft SEED=7 DURATION=120`. Exits with 1 if an acknowledged write is lost.

Three members run in network namespaces, each on its own small file system. One is behind a relay that can add latency. External
clients write unique keys and record which writes were acknowledged. Meanwhile members are killed (often the leader, sometimes
all), partitioned in one or both directions, and slowed down, and their disks fill up and fail. After the faults end, all
replicas must have the same state, including every acknowledged key. The reads and writes of a few shared registers must be
linearizable.

The seed determines the faults, but their timing depends on the machine, so a seed doesn't reproduce a run exactly.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import itertools
import json
import random
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Callable, Iterator, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from tests.simulation.raft.linearizability import NEVER, Operation, Read, Write, why_not_linearizable
from tests.support.hosts.namespaces import Host, Network, network_of_hosts
from tests.support.pki.certificates import Authority
from tests.support.raft.member_process import ControlRequest, Settings
from tests.support.raft.process_cluster import CallFailed, Cluster, MemberProcess, until

MEMBERS = "abc"
PORT = 4400
RELAY_PORT = 4401
DISK = "size=48m"
WRITERS = 6
REGISTER_CLIENTS = 3
REGISTER_SECONDS = 1.0
"""Seconds after which the clients switch to a new register. Short histories keep the linearizability check fast."""
REQUEST_TIMEOUT_SECONDS = 2.0
HEAL_SECONDS = 30.0
"""Time allowed for all replicas to converge after the faults end, in seconds."""


class Violation(Exception):
    """An invariant of the Raft chaos run was violated."""


@dataclass
class Recorder:
    """The responses that the clients received, stored out of reach of the faults."""

    acknowledged: set[str] = field(default_factory=set)
    unknown: int = 0
    refused: int = 0
    history: list[Operation] = field(default_factory=list)
    failovers: list[float] = field(default_factory=list)
    leaderless_since: float | None = None
    _timestamps: Iterator[int] = field(default_factory=itertools.count)

    def note_acknowledged(self, key: str) -> None:
        self.acknowledged.add(key)
        if self.leaderless_since is not None:
            self.failovers.append(time.monotonic() - self.leaderless_since)
            self.leaderless_since = None

    def note_failed(self, lost: CallFailed) -> None:
        self.unknown += lost.unknown
        self.refused += not lost.unknown

    def next_timestamp(self) -> int:
        """Return the next logical timestamp, which orders all calls and returns."""
        return next(self._timestamps)


class Clients:
    """Clients that read and write continuously, and switch to another member after a failure."""

    def __init__(self, members: Sequence[MemberProcess], recorder: Recorder, seed: int) -> None:
        self._members = members
        self._recorder = recorder
        self._seed = seed
        self._began = time.monotonic()
        self._target = members[0]

    async def write(self, number: int) -> None:
        rng = random.Random(f"{self._seed}-writer-{number}")
        for count in itertools.count():
            key, target = f"w{number}-{count}", self._target
            changes = [(key, b"")]
            if rng.random() < 0.25:  # large values reuse a few keys, so that the state stays well below the disk size
                changes.append((f"large{number}-{count % 20}", rng.randbytes(20_000)))
            try:
                await target.kv.put(changes, REQUEST_TIMEOUT_SECONDS)
                self._recorder.note_acknowledged(key)
            except CallFailed as lost:
                self._recorder.note_failed(lost)
                self._switch_from(target, rng)
                await asyncio.sleep(0.02)

    async def use_register(self, number: int) -> None:
        rng = random.Random(f"{self._seed}-register-{number}")
        for count in itertools.count():
            key = f"r{int((time.monotonic() - self._began) / REGISTER_SECONDS)}"
            value = f"{number}-{count}" if rng.random() < 0.5 else None
            await self._operate(key, value, rng)
            await asyncio.sleep(rng.uniform(0, 0.1))

    async def _operate(self, key: str, value: str | None, rng: random.Random) -> None:
        target, called = self._target, self._recorder.next_timestamp()
        try:
            if value is None:
                found = await target.kv.get(key, REQUEST_TIMEOUT_SECONDS)
                action: Write | Read = Read(found.decode() if found is not None else None)
            else:
                action = Write(value)
                await target.kv.put([(key, value.encode())], REQUEST_TIMEOUT_SECONDS)
        except CallFailed as lost:
            self._recorder.note_failed(lost)
            self._switch_from(target, rng)
            if value is not None and lost.unknown:
                self._recorder.history.append(Operation(key, Write(value), called, NEVER))
        else:
            self._recorder.history.append(Operation(key, action, called, self._recorder.next_timestamp()))

    def _switch_from(self, target: MemberProcess, rng: random.Random) -> None:
        if self._target is target:
            self._target = rng.choice([member for member in self._members if member is not target])


class SlowLink:
    """A TCP relay that adds latency in front of one Raft member, on that member's host."""

    def __init__(self, host: Host) -> None:
        command = [*host.enter, sys.executable, "-m", "tests.support.raft.slow_link"]
        command += [f"{host.address}:{RELAY_PORT}", f"{host.address}:{PORT}"]
        self._process = subprocess.Popen(command, stdin=subprocess.PIPE)

    def delay(self, seconds: float) -> None:
        assert self._process.stdin is not None
        self._process.stdin.write(b"%f\n" % seconds)
        self._process.stdin.flush()

    def close(self) -> None:
        self._process.kill()
        self._process.communicate()


@dataclass
class RaftTestbed:
    """The hosts, relay and member processes of a Raft chaos run."""

    network: Network
    relay: SlowLink
    cluster: Cluster

    def host_of(self, member: MemberProcess) -> Host:
        return self.network.hosts[MEMBERS.index(member.name)]

    def revive(self) -> None:
        """Restart the members that exited on their own, as a service supervisor would."""
        for member in self.cluster.members:
            if member.has_failed:
                member.start()

    def heal(self) -> None:
        self.network.heal()
        self.relay.delay(0.0)


@contextlib.asynccontextmanager
async def raft_testbed(directory: Path) -> AsyncIterator[RaftTestbed]:
    """Start a Raft cluster in network namespaces, and remove it on exit."""
    authority = Authority(directory)
    with contextlib.ExitStack() as stack:
        network = stack.enter_context(network_of_hosts(len(MEMBERS)))
        hosts = dict(zip(MEMBERS, network.hosts, strict=True))
        addresses = {name: f"{host.address}:{PORT}" for name, host in hosts.items()}
        slow = MEMBERS[1]
        reached = {**addresses, slow: f"{hosts[slow].address}:{RELAY_PORT}"}
        relay = SlowLink(hosts[slow])
        stack.callback(relay.close)
        members = []
        for name, host in hosts.items():
            disk = stack.enter_context(_small_disk(directory / name))
            certificate, key = authority.issue(name)
            settings = Settings(
                name=name,
                directory=str(disk / "data"),
                listen=addresses[name],
                serve=f"unix:{directory}/{name}.sock",
                members=reached,
                authority=str(authority.certificate),
                certificate=str(certificate),
                key=str(key),
                snapshot_entries=400,
            )
            members.append(MemberProcess(settings, authority, host.enter, log=directory / f"{name}.log"))
        async with Cluster(members) as cluster:
            yield RaftTestbed(network, relay, cluster)


@contextlib.contextmanager
def _small_disk(path: Path) -> Iterator[Path]:
    path.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", DISK, "tmpfs", str(path)], check=True)
    try:
        yield path
    finally:
        subprocess.run(["umount", "--lazy", str(path)], check=True)


class FaultInjector:
    """Injects random faults into the Raft cluster. Faults start one at a time, but may overlap."""

    def __init__(self, testbed: RaftTestbed, recorder: Recorder, rng: random.Random) -> None:
        self._testbed = testbed
        self._recorder = recorder
        self._rng = rng
        self._active: set[asyncio.Task[None]] = set()
        self.counts: dict[str, int] = {}
        self._kinds = {
            "kill": (10, self._kill),
            "kill-all": (1, self._kill_all),
            "pull": (3, self._disconnect),
            "one-way": (2, self._block),
            "slow-link": (2, self._slow_link),
            "slow-disk": (2, self._slow_disk),
            "full-disk": (2, self._fill_disk),
            "failing-disk": (1, self._fail_disk),
        }

    async def run(self, until_time: float) -> None:
        weights = [weight for weight, _ in self._kinds.values()]
        while time.monotonic() < until_time:
            await asyncio.sleep(self._rng.uniform(0.2, 1.0))
            self._testbed.revive()
            kind = self._rng.choices(list(self._kinds), weights)[0]
            await self._kinds[kind][1]()
            self._count(kind)
        for task in list(self._active):
            await task

    async def _victim(self) -> tuple[MemberProcess, bool]:
        """Choose the member for the next fault, preferring the leader. Return it, and True if it was chosen as the leader."""
        leader = None
        if self._rng.random() < 0.6:
            with contextlib.suppress(TimeoutError):
                leader = await self._testbed.cluster.leader(1.0)
        return leader or self._rng.choice(self._testbed.cluster.members), leader is not None

    async def _kill(self) -> None:
        victim, is_leader = await self._victim()
        if is_leader:
            self._recorder.leaderless_since = time.monotonic()
            self._count("kill-leader")
        victim.kill()
        self._undo_later(self._rng.uniform(0.1, 1.0), victim.start)

    async def _kill_all(self) -> None:
        for member in self._testbed.cluster.members:
            member.kill()
        self._recorder.leaderless_since = None
        for member in self._testbed.cluster.members:
            member.start()

    async def _disconnect(self) -> None:
        victim, _ = await self._victim()
        host = self._testbed.host_of(victim)
        self._testbed.network.disconnect(host)
        self._undo_later(self._rng.uniform(0.3, 3.0), lambda: self._testbed.network.reconnect(host))

    async def _block(self) -> None:
        one, other = self._rng.sample(self._testbed.network.hosts, 2)
        self._testbed.network.block(one, other)
        self._undo_later(self._rng.uniform(0.3, 3.0), self._testbed.network.heal)

    async def _slow_link(self) -> None:
        self._testbed.relay.delay(self._rng.uniform(0.01, 0.4))
        self._undo_later(self._rng.uniform(0.5, 3.0), lambda: self._testbed.relay.delay(0.0))

    async def _slow_disk(self) -> None:
        victim, _ = await self._victim()
        await self._order(victim, ControlRequest(sync_seconds=self._rng.uniform(0.02, 0.5)))
        self._undo_later(self._rng.uniform(0.5, 2.0), lambda: self._order_soon(victim, ControlRequest()))

    async def _fill_disk(self) -> None:
        victim, _ = await self._victim()
        ballast = Path(victim.settings.directory).parent / "ballast"
        with contextlib.suppress(OSError), ballast.open("ab", buffering=0) as file:
            while file.write(bytes(65536)):
                pass
        # overlapping faults share the file
        self._undo_later(self._rng.uniform(0.3, 2.0), lambda: ballast.unlink(missing_ok=True))

    async def _fail_disk(self) -> None:
        victim, _ = await self._victim()
        await self._order(victim, ControlRequest(fail_syncs=True))

    async def _order(self, member: MemberProcess, order: ControlRequest) -> None:
        with contextlib.suppress(CallFailed):
            await member.kv.do(order)

    def _order_soon(self, member: MemberProcess, order: ControlRequest) -> None:
        self._active.add(asyncio.create_task(self._order(member, order)))

    def _undo_later(self, seconds: float, undo: Callable[[], object]) -> None:
        async def wait() -> None:
            await asyncio.sleep(seconds)
            undo()

        self._active.add(asyncio.create_task(wait()))

    def _count(self, kind: str) -> None:
        self.counts[kind] = self.counts.get(kind, 0) + 1


async def run(seed: int, seconds: float, directory: Path) -> dict[str, object]:
    """Run one Raft chaos test in `directory`, and return its statistics. Raises Violation."""
    recorder = Recorder()
    async with raft_testbed(directory) as testbed:
        members = testbed.cluster.members
        await testbed.cluster.leader()
        clients = Clients(members, recorder, seed)
        running = [asyncio.create_task(clients.write(number)) for number in range(WRITERS)]
        running += [asyncio.create_task(clients.use_register(number)) for number in range(REGISTER_CLIENTS)]
        chaos = FaultInjector(testbed, recorder, random.Random(seed))
        try:
            await chaos.run(time.monotonic() + seconds)
            testbed.heal()
            testbed.revive()
            written = len(recorder.acknowledged)
            await until(
                lambda: _more_than(recorder, written),
                HEAL_SECONDS,
                lambda: _with_logs("no write succeeded after the faults ended", members),
            )
        except TimeoutError as error:
            raise Violation(str(error)) from error
        finally:
            for task in running:
                task.cancel()
            ended = await asyncio.gather(*running, return_exceptions=True)
        defects = [error for error in ended if not isinstance(error, asyncio.CancelledError)]
        if defects:
            raise Violation(f"a client crashed: {defects}")
        await check(testbed.cluster, recorder)
    failovers = sorted(recorder.failovers)
    return {
        "seed": seed,
        "seconds": seconds,
        "acknowledged": len(recorder.acknowledged),
        "unknown": recorder.unknown,
        "refused": recorder.refused,
        "register_operations": len(recorder.history),
        "failover_p50_s": round(statistics.median(failovers), 2) if failovers else None,
        "failover_max_s": round(failovers[-1], 2) if failovers else None,
        "lost": 0,
        **chaos.counts,
    }


async def check(cluster: Cluster, recorder: Recorder) -> None:
    """Check that all replicas are equal and have every acknowledged key, and that the registers are linearizable. Raises
    Violation.
    """
    try:
        await cluster.agreed(HEAL_SECONDS)
    except TimeoutError as error:
        raise Violation(_with_logs(str(error), cluster.members)) from error
    for member in cluster.members:
        lost = recorder.acknowledged - await member.kv.keys()
        if lost:
            raise Violation(f"{member.name} has lost {len(lost)} acknowledged writes: {sorted(lost)[:10]}")
    if why := why_not_linearizable(recorder.history):
        raise Violation(why)


async def _more_than(recorder: Recorder, written: int) -> bool | None:
    return len(recorder.acknowledged) > written or None


def _with_logs(what: str, members: Sequence[MemberProcess]) -> str:
    return "\n".join([what, *(f"--- log of {member.name}\n{member.log_tail()}" for member in members)])


def main(arguments: Sequence[str] = ()) -> int:
    """Run one Raft chaos test and print its statistics as JSON. Return 1 on a violation."""
    parser = argparse.ArgumentParser(
        prog="chaos-raft", description="inject crashes, partitions and disk faults into a real Raft cluster"
    )
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--duration", type=float, default=60.0, help="seconds")
    options = parser.parse_args(arguments)
    with tempfile.TemporaryDirectory() as directory:
        try:
            print(json.dumps(asyncio.run(run(options.seed, options.duration, Path(directory)))), flush=True)
        except Violation as violation:
            print(f"seed {options.seed}: VIOLATION: {violation}", file=sys.stderr)
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
