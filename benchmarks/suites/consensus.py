"""Benchmark of stackd's Raft against etcd: `make bench NAME=consensus`. ARGS=--ours-only skips etcd; ARGS=--only=failover runs
one part.

Each cluster has three local processes. Every write is synced to disk by a majority, and all connections use mutual TLS. One
external client calls both clusters over gRPC in the same way, so both figures include its overhead. Rounds alternate between
the clusters, so that other load on the machine affects both.
"""

from __future__ import annotations

import argparse
import asyncio
import contextlib
import random
import socket
import statistics
import tempfile
import time
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from pathlib import Path

import msgspec

from benchmarks.peers.etcd import etcd_cluster, etcd_leader, find_etcd, version
from benchmarks.support.figures import figure, ratio
from stackd.raft.directory import open_directory
from stackd.raft.frame import FileRecord, Kind, RaftIdentity
from stackd.raft.recovery import read_log
from stackd.raft.wal import WriteAheadLog
from stackd.security.keyring import NodeKeys
from tests.support.pki.certificates import Authority
from tests.support.raft.member_process import CLUSTER, ControlRequest, Settings
from tests.support.raft.process_cluster import CallFailed, Cluster, MemberProcess, status_of, until

Change = tuple[str, bytes]
Put = Callable[[Sequence[Change]], Awaitable[object]]

NAMES = "abc"
ROUNDS = 5
NO_SNAPSHOTS = 1 << 40
"""Snapshot threshold, in log entries, that is high enough to disable automatic snapshots."""


def free_port() -> int:
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


@contextlib.asynccontextmanager
async def stackd_cluster(directory: Path, authority: Authority, names: str = NAMES) -> AsyncIterator[Cluster]:
    addresses = {name: f"127.0.0.1:{free_port()}" for name in names}
    members = []
    for name in names:
        certificate, key = authority.issue(name)
        settings = Settings(
            name=name,
            directory=str(directory / name),
            listen=addresses[name],
            serve=f"127.0.0.1:{free_port()}",
            members=addresses,
            authority=str(authority.certificate),
            certificate=str(certificate),
            key=str(key),
            snapshot_entries=NO_SNAPSHOTS,
        )
        members.append(MemberProcess(settings, authority))
    async with Cluster(members) as cluster:
        yield cluster


# -- Load generators


async def latencies(put: Put, changes: Sequence[Change], count: int) -> list[float]:
    """Send `count` writes one at a time, and return the latency of each in seconds."""
    seconds = []
    for _ in range(count):
        began = time.perf_counter()
        await put(changes)
        seconds.append(time.perf_counter() - began)
    return seconds


async def write_rate(put: Put, changes: Sequence[Change], count: int, clients: int) -> float:
    """Return the writes per second that `clients` concurrent clients achieve."""
    left = iter(range(count))

    async def client() -> None:
        for _ in left:
            await put(changes)

    began = time.perf_counter()
    await asyncio.gather(*(client() for _ in range(clients)))
    return count / (time.perf_counter() - began)


def random_changes(count: int, size: int) -> list[Change]:
    rng = random.Random(1)
    return [(f"key{number}", rng.randbytes(size)) for number in range(count)]


# -- Comparison with etcd


async def compare_with_etcd(directory: Path, authority: Authority) -> None:
    """Measure write_p50_over_etcd, changes_per_s_over_etcd and write_60kb_over_etcd."""
    program = find_etcd()
    one, hundred, big = random_changes(1, 256), random_changes(100, 256), random_changes(1, 60_000)
    ports = {name: (free_port(), free_port()) for name in NAMES}
    async with stackd_cluster(directory, authority) as cluster:
        with etcd_cluster(program, ports, directory, authority) as members:
            ours, theirs = (await cluster.leader()).kv.put, (await etcd_leader(members)).put
            peer = f"etcd {version(program)}"
            p50: list[tuple[float, float]] = []
            changes: list[tuple[float, float]] = []
            large: list[tuple[float, float]] = []
            for _ in range(ROUNDS + 1):
                p50.append(await measure_both(lambda put: _p50(put, one), ours, theirs))
                changes.append(await measure_both(lambda put: write_rate(put, hundred, 120, 8), ours, theirs))
                large.append(await measure_both(lambda put: write_rate(put, big, 120, 8), ours, theirs))
    report("write_p50_over_etcd", p50, 1000, "ms", peer)
    report("changes_per_s_over_etcd", changes, 100, "1/s", peer)
    report("write_60kb_over_etcd", large, 1, "1/s", peer)


async def measure_both(measure: Callable[[Put], Awaitable[float]], ours: Put, theirs: Put) -> tuple[float, float]:
    return await measure(ours), await measure(theirs)


async def _p50(put: Put, changes: Sequence[Change]) -> float:
    return statistics.median(await latencies(put, changes, 150))


def report(name: str, rounds: list[tuple[float, float]], scale: float, unit: str, peer: str) -> None:
    """Print the ratio of the medians, ignoring the first round as a warm-up."""
    ours, theirs = (statistics.median(side) * scale for side in zip(*rounds[1:], strict=True))
    ratio(name, ours, theirs, unit_of_both=unit, peer=peer)


# -- Measurements of stackd alone


async def failover(directory: Path, authority: Authority) -> None:
    """Measure failover_p50_s: the time from the leader's SIGKILL until a client's write succeeds."""
    seconds = []
    async with stackd_cluster(directory, authority) as cluster:
        for _ in range(9):
            leader = await cluster.leader()
            await cluster.agreed()
            leader.kill()
            began = time.monotonic()
            others = [member for member in cluster.members if member is not leader]
            await until(lambda others=others: _write_to_any(others), 20.0, lambda: "no new leader accepted a write")  # type: ignore[misc]
            seconds.append(time.monotonic() - began)
            leader.start()
            await cluster.agreed()
    figure("failover_p50_s", statistics.median(seconds), "s", longest=max(seconds))


async def _write_to_any(members: Sequence[MemberProcess]) -> bool | None:
    for member in members:
        with contextlib.suppress(CallFailed):
            await member.kv.put([("after", b"")], 1.0)
            return True
    return None


async def replay(directory: Path, authority: Authority) -> None:
    """Measure replay_100k_s: the time for a member to replay 100,000 log entries of 256 B at startup and become leader."""
    write_log(directory / "a", 100_000)
    async with stackd_cluster(directory, authority, "a") as cluster:
        began = time.monotonic()
        await cluster.leader(60.0)
        with_start = time.monotonic() - began
        status = await cluster.members[0].kv.status()
    figure("replay_100k_s", status.ready_seconds, "s", with_the_process=with_start)


def write_log(data_dir: Path, count: int) -> None:
    data_dir.mkdir()
    keys = NodeKeys.create(data_dir / "key")
    identity = RaftIdentity(CLUSTER, "a")
    disk = open_directory(data_dir / "raft", keys.log, identity).disk
    log = WriteAheadLog.resume(disk, keys.log, identity, read_log(disk, keys.log, identity))
    rng = random.Random(1)
    for first in range(1, count + 1, 500):
        entries = [
            (index, msgspec.msgpack.encode([(f"key{index}", rng.randbytes(256))])) for index in range(first, first + 500)
        ]
        log.write([FileRecord(Kind.ENTRY, index, 1, data) for index, data in entries])
    log.append([FileRecord(Kind.VOTE, term=1), FileRecord(Kind.COMMIT, count)])
    log.close()


async def catch_up(directory: Path, authority: Authority) -> None:
    """Measure catch_up_20k_s: the time for a restarted follower to apply the 20,000 entries of 256 B that it missed."""
    async with stackd_cluster(directory, authority) as cluster:
        leader = await cluster.leader()
        follower = next(member for member in cluster.members if member is not leader)
        follower.kill()
        await write_rate(leader.kv.put, random_changes(1, 256), 20_000, 200)
        goal = (await leader.kv.status()).applied
        began = time.monotonic()
        follower.start()
        await until(lambda: _is_up(follower), 20.0, lambda: "the follower did not start")
        started = time.monotonic()
        await until(lambda: _has_applied(follower, goal), 60.0, lambda: "the follower did not catch up")
        ended = time.monotonic()
    figure("catch_up_20k_s", ended - began, "s", of_it_starting_the_process=started - began)


async def _is_up(member: MemberProcess) -> bool | None:
    return await status_of(member) is not None or None


async def _has_applied(member: MemberProcess, index: int) -> bool | None:
    status = await status_of(member)
    return (status is not None and status.applied >= index) or None


async def snapshot(directory: Path, authority: Authority) -> None:
    """Measure snapshot_write_p99_ratio: write latency while the leader saves a 100 MB snapshot, relative to normal latency."""
    async with stackd_cluster(directory, authority) as cluster:
        leader = await cluster.leader()
        fill = [(number, random_changes(1000, 256)) for number in range(400)]
        for number, changes in fill:
            await leader.kv.put([(f"{number}-{key}", value) for key, value in changes], 10.0)
        before = await leader.kv.status()
        baseline = await _load(leader, 6.0)
        await leader.kv.do(ControlRequest(snapshot=True))
        busy: list[float] = []
        while not busy or (await leader.kv.status()).snapshotting:
            busy += await _load(leader, 0.5)
        after = await leader.kv.status()
    if (before.term, before.leads) != (after.term, after.leads):
        raise SystemExit("leadership was lost during a snapshot")
    ours, base = _p99(busy), _p99(baseline)
    ratio("snapshot_write_p99_ratio", ours * 1000, base * 1000, unit_of_both="ms", writes_during=float(len(busy)))


async def _load(member: MemberProcess, seconds: float) -> list[float]:
    """Write 256 B values from four clients for `seconds`, and return the latency of each write."""
    end = time.monotonic() + seconds
    samples: list[float] = []

    async def client() -> None:
        changes = random_changes(1, 256)
        while time.monotonic() < end:
            samples.extend(await latencies(member.kv.put, changes, 1))

    await asyncio.gather(*(client() for _ in range(4)))
    return samples


def _p99(seconds: list[float]) -> float:
    return statistics.quantiles(seconds, n=100)[98]


async def busy_loop(directory: Path, authority: Authority) -> None:
    """Measure busy_loop_write_p50_ratio: write latency while a CPU-bound Python thread runs in the leader, relative to normal
    latency.
    """
    async with stackd_cluster(directory, authority) as cluster:
        leader = await cluster.leader()
        one = random_changes(1, 256)
        await latencies(leader.kv.put, one, 100)
        baseline = await latencies(leader.kv.put, one, 400)
        await leader.kv.do(ControlRequest(busy_seconds=20.0))
        busy = await latencies(leader.kv.put, one, 300)
    ours, base = statistics.median(busy), statistics.median(baseline)
    ratio("busy_loop_write_p50_ratio", ours * 1000, base * 1000, unit_of_both="ms")


PARTS: dict[str, Callable[[Path, Authority], Awaitable[None]]] = {
    "etcd": compare_with_etcd,
    "failover": failover,
    "replay": replay,
    "catch-up": catch_up,
    "snapshot": snapshot,
    "busy": busy_loop,
}


def main(arguments: Sequence[str] = ()) -> int:
    """Run the selected parts of the consensus benchmark, or all of them."""
    parser = argparse.ArgumentParser(prog="consensus", description=__doc__)
    parser.add_argument("--ours-only", action="store_true", help="skip the comparison with etcd")
    parser.add_argument("--only", choices=PARTS, action="append", help="run only this part (repeatable)")
    parser.add_argument("--directory", help="directory on the disk to measure")
    options = parser.parse_args(arguments)
    parts = options.only or [name for name in PARTS if name != "etcd" or not options.ours_only]
    if "etcd" in parts:
        find_etcd()
    for name in parts:
        with tempfile.TemporaryDirectory(dir=options.directory) as directory:
            asyncio.run(_measure(PARTS[name], Path(directory)))
    return 0


async def _measure(part: Callable[[Path, Authority], Awaitable[None]], directory: Path) -> None:
    await part(directory, Authority(directory))
