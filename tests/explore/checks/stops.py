"""A stopped stack runs nothing. This is part of guarantee 6: a stop is a gate that only `stackd start` opens."""

from tests.explore.checks.check import Check
from tests.explore.shapes import STACK


class Stops(Check):
    guarantee = 6

    def started(self, process):
        self.require(not (self.is_stopped() and process.stack == STACK), "a stopped stack starts a task", process)

    async def settled(self):
        running = [one for one in self.world.processes() if one.stack == STACK and one.exit_code is None]
        running = [one for one in running if not self.exempt(one.node in self.run.lost, "stop once the node's daemon is back")]
        self.require(not (self.is_stopped() and running), "a stopped stack keeps a task", *running)
