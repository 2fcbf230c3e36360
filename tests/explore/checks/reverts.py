"""Guarantee 4 for whole stacks: each service returns to what worked, and stacks that left together come back together."""

from tests.explore.checks.check import Check
from tests.explore.shapes import STACK

CRASH_LOOP = 4
"""A build that has crashed this often is in a loop."""


class Reverts(Check):
    """Judges a failed commit or a `rollback STACK` that has had the cluster to itself."""

    guarantee = 4

    def __init__(self, run):
        super().__init__(run)
        self._worked = {stack: {} for stack in self.shape.stacks}
        """The build of each role that worked when the cluster last settled."""
        self._steps = 0
        self._reverted = ()
        self._is_rolling_back = False

    def step_began(self, step):
        self._steps += 1

    def committed(self, release):
        push = self.run.pushes[self.run.newest_commit]
        if self.is_worker_stopped():
            release = release._replace(worker=None)
        failing = [stack for stack in push.stacks if not self.seems_to_work(release.part(stack))]
        if self.shape.reverts and failing:
            self._reverted = sorted({member for stack in failing for member in push.reverted_with(stack)})

    def rolling_back(self, release):
        self._is_rolling_back = release is None
        self._loops = {past.build for past in self.run.commits.values() if self.witness.crashes(past.build) >= CRASH_LOOP}

    def _needs_new_web(self):
        """Return True if visitors would lose their site if web returned with the broken worker."""
        is_tied = self.exempt(self.run.is_doing("new-password"), "stackd rolls back only the services that failed")
        is_broken = self.exempt(self.run.is_doing("one-way", "old-errors"), "keeps the new version serving or starts it again")
        return is_tied or is_broken

    async def settled(self):
        working = {stack: self.witness.working_builds(stack) for stack in self.shape.stacks}
        if self._steps == 1 and not (self.is_stopped() or self.awaits_data()):
            for stack in self._reverted:
                expected = self._worked[stack]
                if stack == STACK and self._needs_new_web():
                    expected = expected | {"web": self.run.release.build}
                has_returned = expected.items() <= working[stack].items()
                self.require(has_returned, "a revert doesn't restore what worked", expected, working[stack])
            if self._is_rolling_back:
                newest = [process for process in self.world.processes() if (process.stack, process.role) == (STACK, "web")][-1]
                self.require(newest.build not in self._loops, "a rollback returns to a crash loop", newest)
        self._worked = working
        self._steps = 0
        self._reverted = ()
        self._is_rolling_back = False


class Groups(Check):
    """A good release of a stack runs, unless it arrived with a stack that is still broken, or a person has rolled it back."""

    guarantee = 10

    @staticmethod
    def applies_to(shape):
        return shape.has_partner

    async def settled(self):
        release = self.run.release
        for stack in self.shape.stacks:
            group = self.run.group_of(stack)
            if self.is_gated(stack) or self.exempt(self.run.rejected.keys() & group, "if the update is paused or rolled back"):
                continue
            if all(release.part(member).is_good for member in group):
                running = self.witness.running(stack)
                self.require(self.witness.works_as(release, stack), "a good stack is held back by another", *running)
