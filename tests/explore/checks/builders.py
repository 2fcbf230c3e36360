"""An automatic builder keeps to its node until that leaves, and then another one's image goes live. Part of guarantee 3."""

from tests.explore.builders import LATE_BUILD
from tests.explore.checks.check import Check


class Builders(Check):
    guarantee = 3

    def __init__(self, run):
        super().__init__(run)
        self._builder = self.world.builder
        self._may_move = False

    @staticmethod
    def applies_to(shape):
        return shape.has_auto_builder

    def node_left(self, node):
        if node == self._builder:
            self._may_move = True

    def build_began(self, node):
        active = self.world.active_nodes()
        is_last_resort = self.exempt(not active, "the first builder builds even if drained", "specification/builds.md")
        self.require(node in active or is_last_resort, "a build begins on a drained node", node)
        if node != self._builder:
            self.require(self._may_move, "the builds leave a node that works", self._builder, node)
            self._builder = node
            self._may_move = False

    def started(self, process):
        self.require(process.build != LATE_BUILD, "the late image of a former builder runs", process)

    async def settled(self):
        builds = {process.build for process in self.run.serving()}
        self.require(builds == {self.run.release.build}, "a push isn't live although a manager can build", *builds)
