"""Guarantee 1 with blocked paths: what stackd says about them is what the simulated network does, and it undoes nothing."""

import math

import msgspec

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.net.probes.tracker import ROUND_SECONDS
from tests.explore.checks.check import Check
from tests.explore.journal import SETTLED
from tests.explore.paths import SILENCE_SECONDS, VERDICT_SECONDS
from tests.explore.shapes import STACK, WEB

UNREACHABLE = "no entry node reaches"

ONLY_PATHS = ("block-path", "block-entry", "open-paths", "flap", "restart-daemon", "new-leader")
"""The operations that give no task a reason to start or stop."""


class Paths(Check):
    guarantee = 1

    def __init__(self, run):
        super().__init__(run)
        self._is_at_rest = False
        """True while the newest release runs, and nothing but the paths has changed since."""
        self._in_doubt_until = 0

    @staticmethod
    def applies_to(shape):
        return shape.has_probes

    def step_began(self, step):
        self._is_at_rest &= self.exempt(step.name in ONLY_PATHS, "Probes never stop a task", "specification/networks.md")

    def started(self, process):
        self.require(not self._is_at_rest, "probes start a task", process)
        homes = {other.node for other in self.world.processes() if other.slot == process.slot}
        self.require(len(homes) == 1 or not self.shape.has_volume, "a task leaves its data", process)

    def exited(self, process):
        self.require(not self._is_at_rest, "probes stop a task", process)

    def redefined(self, service, before, after):
        is_undone = service == WEB and before and after and after.build.number < before.build.number
        self.require(not (is_undone and before.build.is_good), "probes roll a release back", before)

    async def command_ended(self, command):
        if command.commit and command.exit_code == 0:
            self.require(not self._is_known_to_be_cut_off(), "a release that no entry node reaches converges", command)
        if command.exit_code and UNREACHABLE in command.output:
            has_just_opened = self.world.now() < self.world.opened_at + 2 * ROUND_SECONDS + 1
            is_unnoticed = self.exempt(has_just_opened, "reopens when the next probe arrives", "specification/networks.md")
            self.require(self.world.blocked or is_unnoticed, "a release fails as unreachable on an open path", command)

    def _is_known_to_be_cut_off(self):
        since = [self.world.blocked.get(process.node, math.inf) for process in self.run.running("web")]
        notice_seconds = self.exempt(SILENCE_SECONDS, "if no probe arrives for 18 seconds", "specification/networks.md")
        if self._has_node_returned() or self.world.now() < self._in_doubt_until:
            notice_seconds += VERDICT_SECONDS
        return max(since, default=math.inf) + notice_seconds < self.world.now()

    def _has_node_returned(self):
        return self.exempt(
            self.run.has_done("restart-daemon", "return-node", "partition", "partitions", until=SETTLED),
            "while both nodes are ready and send probes",
            "specification/networks.md",
        )

    async def settled(self):
        if self._has_node_returned():
            self._in_doubt_until = self.world.now() + VERDICT_SECONDS + SILENCE_SECONDS
        status = msgspec.to_builtins(await self.world.call(STATUS, Empty()))
        stack = next(stack for stack in status["stacks"] if stack["name"] == STACK)
        if self.witness.is_cut_off(STACK):
            self.require(stack["health"] != "healthy", "a service that no entry node reaches is healthy")
            self.require(not stack["converged"], "a service that no entry node reaches is converged")
        if not self.world.blocked:
            problems = [problem["what"] for problem in status.get("problems", ()) if problem["kind"] == "unreachable"]
            self.require(not problems, "an open path is called blocked", *problems)
        self._is_at_rest = self.witness.runs_as(self.run.release, STACK)
