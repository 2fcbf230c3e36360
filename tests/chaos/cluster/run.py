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

Two more parts follow: faults of the control plane alone (`control_plane.py`), and of the nodes of sources (`sources.py`).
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

from tests.chaos.cluster import control_plane, sources
from tests.chaos.cluster.commands import CommandResult
from tests.chaos.cluster.database import STACK as DATABASE
from tests.chaos.cluster.database import Database
from tests.chaos.cluster.deployers import STEADY, STEADY_REPLICAS, Deployer, Release, monitor_minimum_running
from tests.chaos.cluster.evidence import save_evidence
from tests.chaos.cluster.faults import FaultInjector
from tests.chaos.cluster.networks import NetworkChecker
from tests.chaos.cluster.operators import Operator
from tests.chaos.cluster.recorder import ExpectedValue, Recorder, Violation, check_log, check_starts, processes_of, release_in
from tests.chaos.cluster.testbed import MANAGERS, ChaosTestbed, chaos_testbed, keep_logs
from tests.support.needs import lack_of

RANDOM_STACKS = ("red", "green", "blue")
CONTINUING_STACK = "red"
"""Its updates never roll back, so any earlier release that a manager reports for it is a lost change."""
FAULTY_STACK = "grey"
STEADY_STACK = "steady"
SETTLE_SECONDS = 90.0
"""Time allowed for convergence after the faults end, scaled up on a slow machine.

It covers the 15 seconds until a partitioned node is marked down, and the deployment that supersedes a paused one.
"""
FAULT_PHASE_SECONDS = 80.0
"""Length of one fault phase, in seconds. After each phase, the cluster must recover."""

REPORTED_EVENTS = 40
FINAL_RELEASE = Release(replicas=3)
"""The final release that is deployed to every stack."""


@dataclass
class Workloads:
    """All simulated users of a chaos run, grouped by their role."""

    deployers: dict[str, Deployer]
    operators: dict[str, Operator]
    database: Database
    networks: NetworkChecker

    @classmethod
    def of(cls, testbed: ChaosTestbed, recorder: Recorder, seed: int) -> Workloads:
        stacks = (*RANDOM_STACKS, FAULTY_STACK, STEADY_STACK)
        return cls(
            {stack: Deployer(testbed, recorder, stack, seed, continues=stack == CONTINUING_STACK) for stack in stacks},
            {what: Operator(testbed, recorder, seed, what) for what in ("drains", "roles", "looks")},
            Database(testbed, recorder, seed),
            NetworkChecker(testbed, recorder),
        )

    def coroutines(self) -> list[Coroutine[Any, Any, None]]:
        """Return the coroutines of all simulated users. Each runs until it is cancelled."""
        return [
            *(self.deployers[stack].deploy_random_releases() for stack in RANDOM_STACKS),
            self.deployers[FAULTY_STACK].deploy_faulty_releases(),
            self.deployers[STEADY_STACK].deploy_steady_releases(),
            self.operators["drains"].drain_in_turn(),
            self.operators["roles"].change_roles(),
            self.operators["looks"].run_read_commands(),
            self.database.work(),
        ]


async def run(
    seed: int, seconds: float, directory: Path, *, with_engine: bool = True, logs: Path | None = None
) -> dict[str, object]:
    """Run one chaos test in `directory`, and return its statistics. Raises Violation.

    The timeline and the daemon logs are copied to `logs`, if it is given. After a violation, so is the cluster's state.
    """
    recorder = Recorder()
    with chaos_testbed(directory, with_engine=with_engine) as testbed:
        for index, node in enumerate(testbed.nodes):
            recorder.roles[node.name] = ExpectedValue("manager" if index < MANAGERS else "worker")
            recorder.availability[node.name] = ExpectedValue("active")
        workloads = Workloads.of(testbed, recorder, seed)
        try:
            await _chaos(testbed, recorder, workloads, seed, seconds)
            settled = await _settle(testbed, recorder, workloads)
            starts, rows = check_starts(testbed.records), workloads.database.last_row
            for node in testbed.nodes:
                check_log(node.log)
        except Violation as violation:
            recorder.log(f"VIOLATION: {violation}")
            violation.add_note(_report(testbed, recorder))
            if logs is not None:
                await save_evidence(testbed, recorder, logs / "state")
            raise
        finally:
            if logs is not None:
                keep_logs(testbed.cluster, recorder, logs)
    return {
        "seed": seed,
        "seconds": seconds,
        "tasks_started": starts,
        "lowest_running": recorder.lowest_running,
        "rows_written": rows,
        "settled_s": round(settled, 1),
        "slowness": round(testbed.slowness, 1),
        **dict(sorted(recorder.counts.items())),
    }


async def _chaos(testbed: ChaosTestbed, recorder: Recorder, workloads: Workloads, seed: int, seconds: float) -> None:
    """Alternate between fault phases and recovery checks for `seconds`."""
    faults, steady = FaultInjector(testbed, recorder, random.Random(seed)), workloads.deployers[STEADY_STACK]
    await wait_until(testbed, partial(steady.deploy, STEADY), "the first deploy is accepted")
    await wait_until(testbed, partial(_all_replicas_running, testbed, STEADY_STACK), "the steady service runs")
    await wait_until(testbed, workloads.networks.deploy, "the deploy of the network check is accepted")
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        await _run_fault_phase(testbed, recorder, workloads, faults, min(end, time.monotonic() + FAULT_PHASE_SECONDS))
        await _heal(testbed, recorder, workloads)


async def _run_fault_phase(
    testbed: ChaosTestbed, recorder: Recorder, workloads: Workloads, faults: FaultInjector, until_time: float
) -> None:
    """Run the faults and the simulated users concurrently. The first violation cancels both."""
    try:
        async with asyncio.TaskGroup() as group:
            working = [group.create_task(work) for work in workloads.coroutines()]
            records = testbed.records / STEADY_STACK
            working.append(group.create_task(monitor_minimum_running(recorder, STEADY_STACK, records)))
            await faults.run(until_time)
            for task in working:
                task.cancel()
    except* Violation as violations:
        raise violations.exceptions[0] from None


async def _heal(testbed: ChaosTestbed, recorder: Recorder, workloads: Workloads, ignored_stack: str = FAULTY_STACK) -> None:
    """End all faults and activate all nodes, then wait until every node's networks are correct and reach the test service."""
    recorder.log("all faults have ended")
    await asyncio.to_thread(testbed.heal)
    for name, expected in recorder.availability.items():
        if expected.possible != {"active"}:
            await wait_until(testbed, partial(workloads.operators["drains"].activate, name), f"{name} is active again")
    await wait_until(testbed, workloads.networks.is_reachable_from_all_nodes, "every node reaches a service by its name")
    for node in testbed.nodes:
        clean = partial(workloads.networks.passes_doctor, node.name, ignored_stack)
        await wait_until(testbed, clean, f"doctor finds no network problem on {node.name}")


async def _settle(testbed: ChaosTestbed, recorder: Recorder, workloads: Workloads) -> float:
    """Deploy a final release of each stack, and wait until the cluster has converged on it. Return the elapsed seconds."""
    began = time.monotonic()
    for stack in recorder.releases:
        await wait_until(testbed, partial(workloads.deployers[stack].deploy, FINAL_RELEASE), f"a deploy of {stack} is accepted")
    for stack in recorder.releases:
        await wait_until(testbed, partial(_runs_final_release, testbed, recorder, stack), f"{stack} runs its final release")
    await wait_until(testbed, workloads.database.deploy, f"a deploy of {DATABASE} is accepted")
    await wait_until(testbed, workloads.database.is_writing, f"{DATABASE} writes to its volume")
    await wait_until(testbed, partial(_roles_match, testbed, recorder), "all nodes have their requested roles")
    await _heal(testbed, recorder, workloads, ignored_stack="")
    return time.monotonic() - began


async def _runs_final_release(testbed: ChaosTestbed, recorder: Recorder, stack: str) -> bool:
    """Return True if the service has its final release, and its tasks in the store match the running processes exactly."""
    result = await _query_managers(testbed, recorder, "service", "inspect", f"{stack}_job", "-o", "json")
    if not result.is_acknowledged or release_in(result.json()) != recorder.releases[stack].acknowledged:
        return False
    result = await _query_managers(testbed, recorder, "service", "ps", f"{stack}_job", "--no-history", "-o", "json")
    if not result.is_acknowledged:
        return False
    tasks = result.json()["items"]
    running = {task["id"] for task in tasks if task["state"] == "running"}
    return len(tasks) == len(running) == FINAL_RELEASE.replicas and running == set(processes_of(stack, testbed.records / stack))


async def _roles_match(testbed: ChaosTestbed, recorder: Recorder) -> bool:
    """Return True if every node is ready, is active and has its requested role."""
    result = await _query_managers(testbed, recorder, "node", "ls", "-o", "json")
    if not result.is_acknowledged:
        return False
    nodes = {node["hostname"]: node for node in result.json()["items"]}
    return nodes.keys() == recorder.roles.keys() and all(
        nodes[name]["role"] in expected.possible
        and (nodes[name]["manager_status"] in ("leader", "reachable")) == (nodes[name]["role"] == "manager")
        and (nodes[name]["state"], nodes[name]["availability"]) == ("ready", "active")
        for name, expected in recorder.roles.items()
    )


async def _query_managers(testbed: ChaosTestbed, recorder: Recorder, *arguments: str) -> CommandResult:
    """Run a command on each manager in turn until it succeeds, and return the last result."""
    for node in testbed.nodes:
        if node.name in recorder.managers():
            result = await testbed.command(node, *arguments)
            if result.is_acknowledged:
                break
    return result


async def _all_replicas_running(testbed: ChaosTestbed, stack: str) -> bool:
    return len(processes_of(stack, testbed.records / stack)) == STEADY_REPLICAS


async def wait_until(testbed: ChaosTestbed, condition: Callable[[], Awaitable[bool]], what: str) -> None:
    """Poll until `condition` returns True. Raises Violation after SETTLE_SECONDS, scaled by the machine's slowness."""
    began = time.monotonic()
    while not await condition():
        testbed.check_daemons()
        await testbed.measure_slowness()
        if time.monotonic() - began > (seconds := SETTLE_SECONDS * testbed.slowness):
            raise Violation(f"timed out after {seconds:.0f} s waiting until {what}")
        await asyncio.sleep(0.2)


def _report(testbed: ChaosTestbed, recorder: Recorder) -> str:
    """Return a failure report with the state of each node and the end of the timeline."""
    for node in testbed.nodes:
        if node.is_running:
            node.resume()
    return "\n".join([testbed.cluster.report(), "===== end of the timeline", *recorder.timeline[-REPORTED_EVENTS:]])


def main(arguments: Sequence[str] = ()) -> int:
    """Run one chaos test and print its statistics as JSON. Return 1 on a violation, or if the machine lacks a prerequisite."""
    parser = argparse.ArgumentParser(
        prog="chaos", description="inject crashes, partitions, pauses and full disks into a real cluster"
    )
    parser.add_argument("--seed", type=int, default=1)
    parser.add_argument("--duration", type=float, default=60.0, help="seconds of faults during deployments")
    parser.add_argument("--only", choices=("deployments", "control-plane", "sources"), help="run one of the parts")
    parser.add_argument(
        "--without-engine", action="store_true", help="run all tasks as processes, and leave out the part `sources`"
    )
    parser.add_argument("--logs", type=Path, help="directory for the timeline and the daemon logs, also written on success")
    options = parser.parse_args(arguments)
    if options.without_engine and options.only == "sources":
        parser.error("the part `sources` needs Docker Engine")
    needs = ("root", "net") if options.without_engine else ("root", "net", "docker")
    lacks = [lack for need in needs if (lack := lack_of(need))]
    if lacks:
        print(f"cannot run the chaos test on this machine: {'; '.join(lacks)}", file=sys.stderr)
        return 1
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))  # SystemExit unwinds the stack, which tears down the cluster
    with tempfile.TemporaryDirectory(prefix="stackd-chaos-") as directory:
        logs = options.logs or Path(directory) / "logs"
        try:
            if options.only in (None, "deployments"):
                work = run(options.seed, options.duration, Path(directory), with_engine=not options.without_engine, logs=logs)
                print(json.dumps(asyncio.run(work)), flush=True)
            if options.only in (None, "control-plane"):
                print(json.dumps(control_plane.run(options.seed, Path(directory) / "second", logs / "control-plane")))
            if options.only in (None, "sources") and not options.without_engine:
                print(json.dumps(sources.run(options.seed, Path(directory) / "third", logs / "sources")))
        except Violation as violation:
            print(*getattr(violation, "__notes__", ()), file=sys.stderr, sep="\n")
            if options.logs is None:
                logs = shutil.copytree(logs, tempfile.mkdtemp(prefix="stackd-chaos-logs-"), dirs_exist_ok=True)
            print(f"the timeline (timeline.log), the daemon logs and the last state (state/) are in {logs}", file=sys.stderr)
            print(f"seed {options.seed}: VIOLATION: {violation}", file=sys.stderr)  # printed last, to be easy to find
            return 1
    return 0


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
