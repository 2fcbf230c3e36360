"""Chaos test of a whole cluster: `make chaos SEED=7 DURATION=120`. Exits with 1 if an invariant is violated.

Three managers and two workers run as daemons in network namespaces, each with its own small disk. One node runs its tasks on a
real dockerd. Simulated users (`deployers.py`, `operators.py`) deploy working and broken releases, drain and activate nodes, and
promote and demote them. Meanwhile `faults.py` kills, pauses and partitions daemons (often the leader, sometimes all managers),
fills disks, shifts clocks and kills dockerd. These invariants are checked from outside the cluster (`recorder.py`):

- Every manager reports each change that a command has acknowledged.
- A release that cannot start is never reported as running, and a later release supersedes it.
- Each task starts exactly once, whatever happens to its agent.
- A database finds every row that it wrote, wherever it restarts, and no other task writes to its volume.
- A service never runs fewer tasks than its update settings allow, except for evicted tasks. Daemon failures don't stop tasks.
- After each recovery, `stackd doctor` finds no network problem, and every node can reach a service.
- No command crashes, and no daemon exits unexpectedly or logs a traceback.
- After the last fault, the stored state and the running tasks converge to the last requested state.

The seed determines the faults, but their timing depends on the machine, so a seed doesn't reproduce a run exactly.
"""

from __future__ import annotations

import argparse
import asyncio
import json
import random
import shutil
import signal
import sys
import tempfile
import time
from collections.abc import Awaitable, Callable, Coroutine, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any

from tests.chaos.cluster.commands import Ended
from tests.chaos.cluster.database import STACK as DATABASE
from tests.chaos.cluster.database import Database
from tests.chaos.cluster.deployers import STEADY, STEADY_REPLICAS, Deployer, Release, watch_the_floor
from tests.chaos.cluster.faults import Faults
from tests.chaos.cluster.networks import Networks
from tests.chaos.cluster.operators import Operator
from tests.chaos.cluster.recorder import Asked, Recorder, Violation, check_log, check_starts, processes_of, release_in
from tests.chaos.cluster.testbed import MANAGERS, Ground, prepared
from tests.support.needs import lack_of

RANDOM_STACKS = ("red", "green", "blue")
MISTAKEN = "grey"
STEADY_STACK = "steady"
SETTLE_SECONDS = 90.0
"""Time allowed for convergence after the faults end, scaled up on a slow machine.

It covers the 15 seconds until a partitioned node is marked down, and the deployment that supersedes a paused one.
"""
HEAL_SECONDS = 80.0
"""Length of one fault phase, in seconds. After each phase, the cluster must recover."""

TOLD_LAST = 40
LAST = Release(replicas=3, parallelism=2)
"""The final release that is deployed to every stack."""


@dataclass
class People:
    """All simulated users of a chaos run, grouped by their role."""

    deployers: dict[str, Deployer]
    operators: dict[str, Operator]
    database: Database
    networks: Networks

    @classmethod
    def of(cls, ground: Ground, recorder: Recorder, seed: int) -> People:
        stacks = (*RANDOM_STACKS, MISTAKEN, STEADY_STACK)
        return cls(
            {stack: Deployer(ground, recorder, stack, seed, goes_back=stack == MISTAKEN) for stack in stacks},
            {what: Operator(ground, recorder, seed, what) for what in ("drains", "roles", "looks")},
            Database(ground, recorder, seed),
            Networks(ground, recorder),
        )

    def work(self) -> list[Coroutine[Any, Any, None]]:
        """Return the coroutines of all simulated users. Each runs until it is cancelled."""
        return [
            *(self.deployers[stack].at_random() for stack in RANDOM_STACKS),
            self.deployers[MISTAKEN].with_mistakes(),
            self.deployers[STEADY_STACK].steadily(),
            self.operators["drains"].drain_in_turn(),
            self.operators["roles"].change_roles(),
            self.operators["looks"].look_around(),
            self.database.work(),
        ]


async def run(
    seed: int, seconds: float, directory: Path, *, with_engine: bool = True, logs: Path | None = None
) -> dict[str, object]:
    """Run one chaos test in `directory`, and return its statistics. Raises Violation.

    The timeline and the daemon logs are copied to `logs`, if it is given.
    """
    recorder = Recorder()
    with prepared(directory, with_engine=with_engine) as ground:
        for place, node in enumerate(ground.nodes):
            recorder.roles[node.name] = Asked("manager" if place < MANAGERS else "worker")
            recorder.availability[node.name] = Asked("active")
        people = People.of(ground, recorder, seed)
        try:
            await _chaos(ground, recorder, people, seed, seconds)
            settled = await _settle(ground, recorder, people)
            starts, rows = check_starts(ground.records), people.database.told
            for node in ground.nodes:
                check_log(node.log)
        except Violation as violation:
            recorder.tell(f"VIOLATION: {violation}")
            violation.add_note(_report(ground, recorder))
            raise
        finally:
            if logs is not None:
                _keep_logs(ground, recorder, logs)
    return {
        "seed": seed,
        "seconds": seconds,
        "tasks_started": starts,
        "lowest_running": recorder.lowest_running,
        "rows_written": rows,
        "settled_s": round(settled, 1),
        "slowness": round(ground.slowness, 1),
        **dict(sorted(recorder.counts.items())),
    }


async def _chaos(ground: Ground, recorder: Recorder, people: People, seed: int, seconds: float) -> None:
    """Alternate between fault phases and recovery checks for `seconds`."""
    faults, steady = Faults(ground, recorder, random.Random(seed)), people.deployers[STEADY_STACK]
    await until(ground, partial(steady.deploy, STEADY), "the first deploy is accepted")
    await until(ground, partial(_runs, ground, STEADY_STACK), "the steady service runs")
    await until(ground, people.networks.deploy, "the deploy of the network check is accepted")
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        await _trouble(ground, recorder, people, faults, min(end, time.monotonic() + HEAL_SECONDS))
        await _heal(ground, recorder, people)


async def _trouble(ground: Ground, recorder: Recorder, people: People, faults: Faults, until_time: float) -> None:
    """Run the faults and the simulated users concurrently. The first violation cancels both."""
    try:
        async with asyncio.TaskGroup() as group:
            working = [group.create_task(work) for work in people.work()]
            records = ground.records / STEADY_STACK
            working.append(group.create_task(watch_the_floor(recorder, STEADY_STACK, records)))
            await faults.run(until_time)
            for task in working:
                task.cancel()
    except* Violation as violations:
        raise violations.exceptions[0] from None


async def _heal(ground: Ground, recorder: Recorder, people: People, but: str = MISTAKEN) -> None:
    """End all faults and activate all nodes, then wait until every node's networks are correct and reach the test service."""
    recorder.tell("all faults have ended")
    await asyncio.to_thread(ground.heal)
    for name, asked in recorder.availability.items():
        if asked.possible != {"active"}:
            await until(ground, partial(people.operators["drains"].activate, name), f"{name} is active again")
    await until(ground, people.networks.lead_everywhere, "every node reaches a service by its name")
    for node in ground.nodes:
        clean = partial(people.networks.are_clean, node.name, but)
        await until(ground, clean, f"doctor finds no network problem on {node.name}")


async def _settle(ground: Ground, recorder: Recorder, people: People) -> float:
    """Deploy a final release of each stack, and wait until the cluster has converged on it. Return the elapsed seconds."""
    began = time.monotonic()
    for stack in recorder.releases:
        await until(ground, partial(people.deployers[stack].deploy, LAST), f"a deploy of {stack} is accepted")
    for stack in recorder.releases:
        await until(ground, partial(_is_right, ground, recorder, stack), f"{stack} runs its final release")
    await until(ground, people.database.deploy, f"a deploy of {DATABASE} is accepted")
    await until(ground, people.database.writes, f"{DATABASE} writes to its volume")
    await until(ground, partial(_roles_are_right, ground, recorder), "all nodes have their requested roles")
    await _heal(ground, recorder, people, but="")
    return time.monotonic() - began


async def _is_right(ground: Ground, recorder: Recorder, stack: str) -> bool:
    """Return True if the service has its final release, and its tasks in the store match the running processes exactly."""
    ended = await _ask(ground, recorder, "service", "inspect", f"{stack}_job", "-o", "json")
    if not ended.is_acknowledged or release_in(ended.json()) != recorder.releases[stack].acknowledged:
        return False
    ended = await _ask(ground, recorder, "service", "ps", f"{stack}_job", "--no-history", "-o", "json")
    if not ended.is_acknowledged:
        return False
    tasks = ended.json()["items"]
    running = {task["id"] for task in tasks if task["state"] == "running"}
    return len(tasks) == len(running) == LAST.replicas and running == set(processes_of(stack, ground.records / stack))


async def _roles_are_right(ground: Ground, recorder: Recorder) -> bool:
    """Return True if every node is ready, is active and has its requested role."""
    ended = await _ask(ground, recorder, "node", "ls", "-o", "json")
    if not ended.is_acknowledged:
        return False
    nodes = {node["hostname"]: node for node in ended.json()["items"]}
    return nodes.keys() == recorder.roles.keys() and all(
        nodes[name]["role"] in asked.possible
        and (nodes[name]["manager_status"] in ("leader", "reachable")) == (nodes[name]["role"] == "manager")
        and (nodes[name]["state"], nodes[name]["availability"]) == ("ready", "active")
        for name, asked in recorder.roles.items()
    )


async def _ask(ground: Ground, recorder: Recorder, *arguments: str) -> Ended:
    """Run a command on each manager in turn until it succeeds, and return the last result."""
    for node in ground.nodes:
        if node.name in recorder.managers():
            ended = await ground.command(node, *arguments)
            if ended.is_acknowledged:
                break
    return ended


async def _runs(ground: Ground, stack: str) -> bool:
    return len(processes_of(stack, ground.records / stack)) == STEADY_REPLICAS


async def until(ground: Ground, is_so: Callable[[], Awaitable[bool]], what: str) -> None:
    """Poll until `condition` returns True. Raises Violation after SETTLE_SECONDS, scaled by the machine's slowness."""
    began = time.monotonic()
    while not await is_so():
        ground.check_daemons()
        await ground.measure()
        if time.monotonic() - began > (seconds := SETTLE_SECONDS * ground.slowness):
            raise Violation(f"timed out after {seconds:.0f} s waiting until {what}")
        await asyncio.sleep(0.2)


def _report(ground: Ground, recorder: Recorder) -> str:
    """Return a failure report with the state of each node and the end of the timeline."""
    for node in ground.nodes:
        if node.is_running:
            node.resume()
    return "\n".join([ground.cluster.report(), "===== end of the timeline", *recorder.timeline[-TOLD_LAST:]])


def _keep_logs(ground: Ground, recorder: Recorder, logs: Path) -> None:
    logs.mkdir(parents=True, exist_ok=True)
    (logs / "timeline.log").write_text("\n".join([*recorder.timeline, ""]))
    for node in ground.nodes:
        shutil.copyfile(node.log, logs / f"{node.name}.log")


def main(arguments: Sequence[str] = ()) -> int:
    """Run one chaos test and print its statistics as JSON. Return 1 on a violation, or if the machine lacks a prerequisite."""
    parser = argparse.ArgumentParser(
        prog="chaos", description="inject crashes, partitions, pauses and full disks into a real cluster"
    )
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--duration", type=float, default=60.0, help="seconds")
    parser.add_argument("--without-engine", action="store_true", help="run all tasks as processes")
    parser.add_argument("--logs", type=Path, help="directory for the timeline and the daemon logs, also written on success")
    options = parser.parse_args(arguments)
    needs = ("root", "net") if options.without_engine else ("root", "net", "docker")
    lacks = [lack for need in needs if (lack := lack_of(need))]
    if lacks:
        print(f"cannot run the chaos test on this machine: {'; '.join(lacks)}", file=sys.stderr)
        return 1
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # SystemExit unwinds the stack, which tears down the cluster
    with tempfile.TemporaryDirectory(prefix="stackd-chaos-") as directory:
        logs = options.logs or Path(directory) / "logs"
        work = run(options.seed, options.duration, Path(directory), with_engine=not options.without_engine, logs=logs)
        try:
            print(json.dumps(asyncio.run(work)), flush=True)
        except Violation as violation:
            print(*getattr(violation, "__notes__", ()), file=sys.stderr, sep="\n")
            if options.logs is None:
                logs = shutil.copytree(logs, tempfile.mkdtemp(prefix="stackd-chaos-logs-"), dirs_exist_ok=True)
            print(f"the timeline (timeline.log) and the daemon logs are in {logs}", file=sys.stderr)
            print(f"seed {options.seed}: VIOLATION: {violation}", file=sys.stderr)  # printed last, to be easy to find
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
