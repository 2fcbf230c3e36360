"""Tests of reading the logs of process tasks while they are written and rotated."""

from __future__ import annotations

import asyncio
import os
import time
from pathlib import Path

import pytest

from stackd.spec.stack import Resources
from tests.support.hosts.process_host import ProcessHarness, drive, lines_of, sh, until_logged

pytestmark = pytest.mark.needs("root", "net")


def test_following_a_log_yields_every_line_until_the_task_exits(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(sh("echo 0; for i in 1 2 3; do sleep 0.1; echo $i; done; printf 4"))
        lines = await lines_of(task, follow=True)
        assert [line.line for line in lines] == [b"0", b"1", b"2", b"3", b"4"]
        assert lines == await lines_of(task)
        assert [line.at for line in lines] == sorted(line.at for line in lines)

    drive(tmp_path, script)


def test_logs_are_filtered_by_tail_and_since(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(sh("seq 9; until [ -e /tmp/go ]; do sleep 0.02; done; echo late"))
        await until_logged(task, "9")  # lines that are read together have the same time
        Path(f"/proc/{await task.pid()}/root/tmp/go").touch()
        await task.wait()
        assert [line.line for line in await lines_of(task, tail=2)] == [b"9", b"late"]
        assert await lines_of(task, tail=0) == []
        last = (await lines_of(task))[-1]
        assert await lines_of(task, since=last.at) == [last]

    drive(tmp_path, script)


def test_following_a_log_across_rotation_yields_lines_in_order_without_duplicates(tmp_path: Path) -> None:
    """Writes 22 MB with 10 MB per log file. A follower and a later reader must see the same most recent lines."""

    async def script(bench: ProcessHarness) -> None:
        write = "import sys\nfor i in range(220000): sys.stdout.write(f'{i:09d}' + 'x' * 90 + chr(10))"
        task = bench.controller(sh(f'exec python3 -c "{write}"'))
        await task.prepare()
        following = asyncio.create_task(lines_of(task, follow=True))
        await task.start()
        seen = await following
        numbers = [int(line.line[:9]) for line in seen]
        assert numbers[-1] == 219_999
        assert numbers == sorted(set(numbers))
        kept = await lines_of(task)
        assert kept == seen[-len(kept) :]
        sizes = [path.stat().st_size for path in tmp_path.glob("tasks/*/log*")]
        assert len(sizes) == 3
        assert max(sizes) <= 10_000_000

    drive(tmp_path, script)


def test_log_splits_lines_only_above_one_mebibyte_and_preserves_non_utf8_bytes(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(sh("head -c 1088576 /dev/zero | tr '\\0' a; echo; printf '\\377\\n\\n'"))
        await task.wait()
        lines = [line.line for line in await lines_of(task)]
        assert [len(line) for line in lines] == [1 << 20, 40000, 1, 0]
        assert lines[2] == b"\xff"

    drive(tmp_path, script)


def test_task_without_output_has_an_empty_log(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        context = sh("true")
        assert await lines_of(bench.controller(context)) == []
        task = await bench.running(context)
        await task.wait()
        assert await lines_of(task, follow=True) == []

    drive(tmp_path, script)


def test_cancelling_a_log_follower_does_not_affect_the_task(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(sh("echo first; sleep 60"))
        await until_logged(task, "first")
        following = asyncio.create_task(lines_of(task, follow=True))
        await asyncio.sleep(0)
        following.cancel()
        await asyncio.gather(following, return_exceptions=True)
        assert await task.pid() > 0

    drive(tmp_path, script)


def cpu_seconds(pid: int) -> float:
    fields = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()
    return (int(fields[11]) + int(fields[12])) / os.sysconf("SC_CLK_TCK")


def test_flooding_task_can_be_tailed_and_its_monitor_keeps_to_its_cpu_limit(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(sh("exec yes flood", limits=Resources(nano_cpus=50_000_000)))
        (record,) = tmp_path.glob("tasks/*/monitor")
        monitor = int(record.read_text().split()[0])
        began, before = time.monotonic(), cpu_seconds(monitor)
        await asyncio.sleep(2)  # the period that is measured
        assert cpu_seconds(monitor) - before < 0.05 * (time.monotonic() - began) + 0.1
        assert [line.line for line in await lines_of(task, tail=10)] == [b"flood"] * 10

    drive(tmp_path, script)


def test_task_that_waits_for_its_cpu_limit_loses_no_line(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(sh("exec seq 300000", limits=Resources(nano_cpus=50_000_000)))
        await task.wait()
        assert [int(line.line) for line in await lines_of(task)] == list(range(1, 300_001))

    drive(tmp_path, script)
