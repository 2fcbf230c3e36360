"""Takes stacks through each step on the installed stackd, and prints the results as JSON. It reads them by name from stdin."""

import asyncio
import json
import logging
import sys
from collections import Counter

from tests.released.untidy.cluster import STACK, Program, ProgramCluster
from tests.released.untidy.compare import STEPS, Result
from tests.support.simulator.loop import run

PROGRAMS = {
    "web": Program(ports=(80,)),
    "node": Program(ports=(80,), on_demand=(9229,)),
    "worker": Program(on_demand=(9229,)),
    "debug-build:1": Program(ports=(80, 5005)),
    "debug-build:2": Program(ports=(80,)),
    "ftp": Program(ports=(21,), on_demand=(21104,)),
    "java": Program(ports=(80,), load_seconds=90),
    "broker": Program(ports=(61616,), takes_lock=True),
    "moving:1": Program(ports=(80,)),
    "moving:2": Program(ports=(8000,)),
    "random-port:1": Program(ports=(41873,)),
    "random-port:2": Program(ports=(50212,)),
    "metrics:1": Program(ports=(9090,)),
    "metrics:2": Program(),
    "postgres": Program(ports=(5432,)),
}

LONG_SECONDS = 700
"""Longer than the default progress deadline: a stack's age before a step, and the time that it gets to recover."""

LASTING_SECONDS = 120
"""The time after a step from which a problem counts as lasting."""


async def observe(stack, step):
    """Deploy a stack on a new cluster, use it for a while, and return the result of one step."""
    async with ProgramCluster(PROGRAMS).running() as cluster:
        deployed = await _apply(cluster, stack, release=1)
        if deployed.exit_code:
            raise RuntimeError(f"the first deployment has failed: {deployed.output}")
        await asyncio.sleep(LONG_SECONDS)
        cluster.open_ports_on_demand()
        await asyncio.sleep(60)

        before = cluster.processes()
        started_at = cluster.now()
        exit_code, leaving = await _take_step(cluster, stack, step)
        wanted = Counter(process.service for process in before)
        if step in ("drain", "lost node"):
            wanted -= Counter(process.service for process in leaving if _is_global(stack, process))
        has_recovered = await _until_working(cluster, wanted, leaving, release=2 if step == "release" else 1)
        seconds = round(cluster.now() - started_at) if has_recovered else None

        await asyncio.sleep(LASTING_SECONDS)
        problems = {f"{problem['kind']} of {problem['subject']}": problem["what"] for problem in await cluster.problems()}
        return Result(exit_code, seconds, problems)


async def _apply(cluster, stack, *, release):
    return await cluster.run_on_file("apply", json.dumps(stack).replace("RELEASE", str(release)))


async def _take_step(cluster, stack, step):
    """Return the exit code of a step's command, and the processes that the step should replace."""
    processes = cluster.processes()
    if step == "release":
        return (await _apply(cluster, stack, release=2)).exit_code, processes
    if step == "restart":
        return (await cluster.run("restart", STACK)).exit_code, processes
    first_service = f"{STACK}_{next(iter(stack['services']))}"
    [(host, _)] = Counter(process.host for process in processes if process.service == first_service).most_common(1)
    leaving = [process for process in processes if process.host is host]
    if step == "drain":
        return (await cluster.run("node", "update", host.hostname, "--availability", "drain", "--yes")).exit_code, leaving
    await cluster.power_off(host)
    return 0, leaving


def _is_global(stack, process):
    service = stack["services"][process.service.removeprefix(f"{STACK}_")]
    return service.get("deploy", {}).get("mode") == "global"


async def _until_working(cluster, wanted, leaving, *, release):
    """Return True once the hosts run the `wanted` numbers of working processes, or False after LONG_SECONDS."""
    for _ in range(LONG_SECONDS):
        current = (process for process in cluster.processes() if process.container.image.endswith(f":{release}"))
        working = Counter(process.service for process in current if cluster.is_working(process))
        if working == wanted and not any(process.container.running for process in leaving):
            return True
        await asyncio.sleep(1)
    return False


if __name__ == "__main__":
    writer_log = logging.getLogger("stackd.manager.core.writer")
    writer_log.addFilter(lambda record: "raft.outcome_unknown" not in record.getMessage())  # each run ends by killing it
    results = {name: {step: run(observe(stack, step)) for step in STEPS} for name, stack in json.load(sys.stdin).items()}
    json.dump(results, sys.stdout)
