"""Tasks on networks come and go, and their daemon is killed at any moment: is anything left behind?

    network_churn.py STATE_DIR CYCLES [SEED [SECONDS]]        `make churn CYCLES=500 SEED=7`

Goes on until so many tasks have come and gone, or for so long. The seed decides what is tried, not exactly when.

Run in a network namespace of its own, so that each object in it is one that a task or daemon has left. Ends with 0 if there is
none.
"""

from __future__ import annotations

import asyncio
import itertools
import math
import multiprocessing
import os
import random
import subprocess
import sys
import time
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[2]))

from stackd.agent.executor.process import ProcessExecutor
from stackd.spec.stack import Port

from process_host import a_task, joined, no_traces

NETWORKS = ("back", "front", "third")
AT_ONCE = 3
LONGEST_LIFE_SECONDS = 8.0
"""Of a daemon. Most are killed much earlier, many while they tidy up after the one before."""

OBJECTS = (
    ("ip", "-details", "address"),
    ("ip", "route", "show", "table", "all"),
    ("ip", "-6", "route", "show", "table", "all"),
    ("nft", "list", "ruleset"),
    ("ss", "--all", "--no-header", "--tcp", "--udp"),
)
"""What shows all that there is in a network namespace."""


def objects() -> list[str]:
    return [subprocess.run(command, check=True, capture_output=True, text=True).stdout for command in OBJECTS]


async def come_and_go(executor: ProcessExecutor, lane: int, dice: random.Random, gone: int) -> None:
    """Start and remove one task after the other. Each that is gone is a byte in the file `gone`."""
    for number in itertools.count():
        chosen = dice.sample(range(len(NETWORKS)), dice.randint(1, len(NETWORKS)))
        addresses = {NETWORKS[at]: f"10.9.{at}.{lane * 80 + number % 80 + 2}" for at in chosen}
        port = Port(target=80, published=8000 + dice.randrange(3), protocol="udp")
        task = joined(a_task("sleep", "100", ports=(port,)), addresses)
        controller = executor.controller(task)
        await controller.prepare()
        await controller.start()
        await asyncio.sleep(dice.random() * 0.1)
        await controller.remove()
        os.write(gone, b".")


async def _live(state_dir: Path, gone: int, seed: str) -> None:
    executor = ProcessExecutor(state_dir)
    await executor.start()
    for task_id in await executor.known_tasks():
        await executor.controller(joined(a_task("true", id=task_id), {})).remove()
    if seed:
        lanes = (come_and_go(executor, lane, random.Random(f"{seed} {lane}"), gone) for lane in range(AT_ONCE))
        await asyncio.gather(*lanes)
    await executor.close()


def live(state_dir: Path, gone: Path, seed: str) -> None:
    """One daemon: first it removes what the one before left; without a `seed` that is all."""
    asyncio.run(_live(state_dir, os.open(gone, os.O_WRONLY | os.O_APPEND | os.O_CREAT), seed))


def churn(state_dir: Path, cycles: int, seed: int, seconds: float) -> tuple[int, int]:
    """How many tasks have come and gone, and how many daemons were killed."""
    processes = multiprocessing.get_context("forkserver")
    processes.set_forkserver_preload(["network_churn"])
    dice, gone = random.Random(seed), state_dir.with_suffix(".gone")
    gone.touch()
    deadline = time.monotonic() + seconds
    for life in itertools.count(1):
        daemon = processes.Process(target=live, args=(state_dir, gone, f"{seed} {life}"))
        daemon.start()
        time.sleep(dice.random() ** 2 * LONGEST_LIFE_SECONDS)
        assert daemon.is_alive(), f"daemon {life} has ended by itself"
        daemon.kill()
        daemon.join()
        if gone.stat().st_size >= cycles or time.monotonic() > deadline:
            break
    last = processes.Process(target=live, args=(state_dir, gone, ""))
    last.start()
    last.join(60)
    assert last.exitcode == 0
    tasks = gone.stat().st_size
    gone.unlink()
    return tasks, life


def main(state_dir: Path, cycles: int, seed: int = 7, seconds: float = math.inf) -> None:
    state_dir.mkdir(exist_ok=True)
    before = objects()
    with no_traces(state_dir):
        tasks, lives = churn(state_dir, cycles, seed, seconds)
    deadline = time.monotonic() + 10
    while (after := objects()) != before and time.monotonic() < deadline:
        time.sleep(0.05)  # the kernel takes interfaces down in the background
    assert after == before
    print(f"{tasks} tasks came and went, {lives} daemons were killed, nothing is left")


if __name__ == "__main__":
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
