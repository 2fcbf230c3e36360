"""Chaos tests: real Raft processes that are killed, partitioned and starved lose no acknowledged write, and converge."""

from __future__ import annotations

import asyncio
from pathlib import Path

import pytest

from tests.chaos.raft import Recorder, Violation, check, raft_testbed, run
from tests.simulation.raft.linearizability import Operation, Read, Write

CHAOS_SECONDS = 12.0

pytestmark = pytest.mark.needs("root", "net")


def test_raft_chaos_run_loses_no_acknowledged_write(tmp_path: Path) -> None:
    figures = asyncio.run(run(seed=7, seconds=CHAOS_SECONDS, directory=tmp_path))
    assert int(str(figures["acknowledged"])) > 20  # a busy machine completes few writes


def test_chaos_checker_detects_lost_writes_and_non_linearizable_histories(tmp_path: Path) -> None:
    async def scenario() -> None:
        recorder = Recorder()
        async with raft_testbed(tmp_path) as ground:
            leader = await ground.cluster.leader()
            await leader.kv.put([("kept", b"")])
            recorder.note_acknowledged("kept")
            recorder.history.append(Operation("r0", Write("1"), recorder.next_timestamp(), recorder.next_timestamp()))
            await check(ground.cluster, recorder)
            recorder.history.append(Operation("r0", Read(None), recorder.next_timestamp(), recorder.next_timestamp()))
            with pytest.raises(Violation, match="no order"):
                await check(ground.cluster, recorder)
            recorder.history.pop()
            recorder.note_acknowledged("never written")
            with pytest.raises(Violation, match="never written"):
                await check(ground.cluster, recorder)

    asyncio.run(scenario())
