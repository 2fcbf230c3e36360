"""Simulated users that deploy continuously during a chaos run.

Each deployer owns one stack, applies successive releases through a random manager, and periodically reads the release back.
"""

from __future__ import annotations

import asyncio
import json
import random
from dataclasses import dataclass, field
from pathlib import Path

from tests.chaos.cluster.recorder import (
    STACK_VARIABLE,
    Recorder,
    check_minimum_running,
    check_release,
    latest_starts,
    processes_of,
)
from tests.chaos.cluster.start_records import PIPE
from tests.chaos.cluster.testbed import IMAGE, NODES, ChaosTestbed
from tests.support.exemptions import exempt

STEADY_REPLICAS = 4
STEADY_PARALLELISM = 1
"""The default, which its file leaves as it is."""
MAX_MISSES = 2
"""Number of consecutive polls that may count too few tasks. A scan of /proc can miss a task that starts during it."""

RUNNING_SCRIPT = """
        trap 'exit 0' TERM
        echo "{records}/$$TASK $$RELEASE $$SLOT $$NODE" >> {pipe}
        while :; do sleep 3600 & wait; done"""
FAILING_SCRIPT = """
        exit 3"""
SLOW_START_SCRIPT = """
        trap 'exit 0' TERM
        sleep 1 & wait
        echo "{records}/$$TASK $$RELEASE $$SLOT $$NODE" >> {pipe}
        while :; do sleep 3600 & wait; done"""
STARTUP_HEALTHCHECK = """
    healthcheck:
      test: ["CMD-SHELL", "test -s {records}/$$TASK"]
      start_period: 60s
      start_interval: 250ms"""


@dataclass(frozen=True, kw_only=True)
class Release:
    """The settings of one release of a test service. `program` is the tasks' script, and `shell` is its interpreter, which may
    not exist. `tuning` has further keys of `deploy`.
    """

    replicas: int = 3
    tuning: dict[str, object] = field(default_factory=dict)
    excluded_node: str = "none"
    shell: str = "sh"
    program: str = RUNNING_SCRIPT
    health: str = ""

    def text(self, stack: str, number: int, records: Path) -> str:
        """Return the stack file: one service whose tasks log their start and run until SIGTERM, on any node but
        `excluded_node`.
        """
        deploy = {"replicas": self.replicas, "placement": {"constraints": [f"node.hostname != {self.excluded_node}"]}}
        deploy |= self.tuning
        return f"""\
name: {stack}
x-stackd: {{executor: auto}}
services:
  job:
    image: {IMAGE}
    environment:
      {STACK_VARIABLE}: {stack}
      RELEASE: "{number}"
      TASK: "{{{{.Task.ID}}}}"
      SLOT: "{{{{.Task.Slot}}}}"
      NODE: "{{{{.Node.Hostname}}}}"
    command:
      - {self.shell}
      - -c
      - |{self.program.format(records=records, pipe=records.parent / PIPE)}{self.health.format(records=records)}
    volumes:
      - {records.parent}:{records.parent}:ro
    stop_grace_period: 2s
    deploy: {json.dumps(deploy)}
"""


STEADY = Release(
    replicas=STEADY_REPLICAS,
    excluded_node=f"node{NODES}",
    program=SLOW_START_SCRIPT,
    health=STARTUP_HEALTHCHECK,
)
"""The release of the service whose availability is monitored.

It avoids the Docker node, because a killed dockerd stops its containers when it restarts. A task only counts as running once it
has written its start record, after a delay. This exposes an update that continues before the new task is ready.
"""


class Deployer:
    """A simulated user who deploys one stack. With `continues`, its files say that a failed update goes on."""

    def __init__(self, testbed: ChaosTestbed, recorder: Recorder, stack: str, seed: int, *, continues: bool = False) -> None:
        self._testbed = testbed
        self._recorder = recorder
        self._stack = stack
        self._rng = random.Random(f"{seed}-{stack}")
        self._continues = continues
        self._records = testbed.records / stack
        self._records.mkdir(exist_ok=True)

    async def deploy_random_releases(self) -> None:
        """Deploy working releases with random settings, forever."""
        while True:
            await self.deploy(self._random_release("continue" if self._continues else ""))
            await self._pause_and_verify()

    async def deploy_faulty_releases(self) -> None:
        """Deploy releases forever, half of which fail to start or exit immediately.

        Failed updates pause or roll back, and a later deployment must supersede them.
        """
        while True:
            shell, program = self._rng.choice(
                (("sh", RUNNING_SCRIPT), ("sh", RUNNING_SCRIPT), ("sh", FAILING_SCRIPT), ("no-such-shell", RUNNING_SCRIPT))
            )
            release = self._random_release(self._rng.choice(("", "", "pause", "rollback")), shell=shell, program=program)
            await self.deploy(release)
            await self._pause_and_verify()

    async def deploy_steady_releases(self) -> None:
        """Keep redeploying the service that must never drop below its minimum number of running tasks."""
        while True:
            await self.deploy(STEADY)
            await asyncio.sleep(self._rng.uniform(1.0, 5.0))

    async def deploy(self, release: Release) -> bool:
        """Deploy the next release of the stack. Return True if the command succeeded."""
        may_roll_back = exempt(  # a fault can make a good release fail
            not self._continues,
            "Each service that the release changed returns to its last working version",
            "specification/releases.md",
        )
        expected, number = self._recorder.next_release(self._stack, may_roll_back=may_roll_back)
        if release.shell != "sh":
            self._recorder.failing.add((self._stack, number))
        file = self._testbed.directory / f"{self._stack}.yaml"
        file.write_text(release.text(self._stack, number, self._records))
        manager = self._testbed.random_node(self._recorder.managers(), self._rng)
        result = await self._testbed.command(manager, "apply", "-f", str(file), "--detach", "--yes")
        if result.is_acknowledged:
            expected.note_acknowledged(number)
        self._recorder.count(f"deploys-{result.outcome}")
        self._recorder.log(f"deploy {number} of {self._stack} at {manager.name}: {result.outcome} {result.err.strip()}")
        return result.is_acknowledged

    async def verify_release(self) -> None:
        """Read the stack's release from a random manager. Raises Violation if an acknowledged release was lost."""
        manager = self._testbed.random_node(self._recorder.managers(), self._rng)
        result = await self._testbed.command(manager, "service", "inspect", f"{self._stack}_job", "-o", "json")
        if result.is_acknowledged:
            self._recorder.count("reads")
            check_release(self._recorder, self._stack, result.json())

    async def _pause_and_verify(self) -> None:
        await asyncio.sleep(self._rng.uniform(0.1, 2.0))
        await self.verify_release()

    def _random_release(self, failure_action: str, *, shell: str = "sh", program: str = RUNNING_SCRIPT) -> Release:
        """Return a release whose file has the `failure_action`, if any, and half of the time keys that speed its update up."""
        update: dict[str, object] = {"failure_action": failure_action} if failure_action else {}
        if self._rng.random() < 0.5:
            order = self._rng.choice(("stop-first", "start-first"))
            update |= {"parallelism": self._rng.randint(1, 3), "order": order, "monitor": "300ms"}
        tuning: dict[str, object] = {"update_config": update} if update else {}
        return Release(replicas=self._rng.randint(1, 5), tuning=tuning, shell=shell, program=program)


async def monitor_minimum_running(recorder: Recorder, stack: str, records: Path) -> None:
    """Count the steady stack's running slots four times a second.

    Raises Violation if fewer run than its update parallelism allows, not counting tasks that had to leave their node.
    """
    floor, misses = STEADY_REPLICAS - STEADY_PARALLELISM, 0
    while True:
        # read first, so that the scan below sees every recorded task that still runs
        started = latest_starts(records) if misses else {}
        running = set(processes_of(stack, records).values())
        misses = misses + 1 if len(running) < floor else 0
        if misses > MAX_MISSES:
            check_minimum_running(floor, running, started, recorder.leaving)
        if not misses:
            recorder.lowest_running = min(recorder.lowest_running, len(running))
        await asyncio.sleep(0.02 if 0 < misses <= MAX_MISSES else 0.25)
