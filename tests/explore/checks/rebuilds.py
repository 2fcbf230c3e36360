"""Guarantee 7 after the loss of all hosts: a rebuild restores exactly what `plan --rebuild` has promised."""

from tests.explore.checks.check import Check
from tests.explore.shapes import STACK


class Rebuilds(Check):
    guarantee = 7

    def __init__(self, run):
        super().__init__(run)
        self._promised = self._plan = None
        self._trials = set()

    @staticmethod
    def applies_to(shape):
        return shape.has_rows

    def step_began(self, step):
        self._plan = None

    async def command_ended(self, command):
        if command.arguments[:2] == ("backup", "resume") and not command.exit_code:
            self._trials.discard(self.world.target.era)

    def rebuild_planned(self, plan):
        self._plan, self._promised = plan, None
        gaps = [one.why for one in plan.gaps if one.kind == "data"]
        rows = [self.world.rows_on(one.node) for one in self.run.running("web")]
        self.require(plan.volumes or gaps or not rows, "the plan is silent about the data")
        for stored in (self.world.target.stored[one.snapshot] for one in plan.volumes):
            self._promised = stored.rows
            self.require(stored.era not in self._trials, "the plan promises a trial's snapshot", stored.snapshot)
            is_present = all(one[: len(stored.rows)] == stored.rows for one in rows)
            self.require(is_present or gaps, "the plan promises data that was replaced", stored.snapshot)
            self._trials.add(self.world.target.era + 1)

    def started(self, process):
        if self._plan and (process.stack, process.role) == (STACK, "web"):
            rows, waits = self.world.rows_on(process.node), any("wait for a person" in one.why for one in self._plan.gaps)
            self.require(rows == (self._promised or ()) and not waits, "a rebuild differs from its plan", rows[-1:], self._plan)
            self._plan = None

    async def settled(self):
        if self.exempt(not self.world.target.is_reachable, "until the cluster has access to the backup repository"):
            return
        self.require(self._plan is None or self._promised is None, "a rebuild doesn't restore what was promised", self._plan)
