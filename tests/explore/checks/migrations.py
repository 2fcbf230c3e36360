"""Guarantee 5: nothing interrupts a running migration, and no task starts on a build whose migration hasn't completed."""

from tests.explore.checks.check import PLANNED_WORK, Check
from tests.explore.shapes import STACK, STAGING
from tests.explore.world import STOPPED

REBUILDS = ("rebuild", "rebuild-on-disks")
REPLACE_DATA = ("undo", "undo-failing-over", *REBUILDS)


class Migrations(Check):
    guarantee = 5

    def __init__(self, run):
        super().__init__(run)
        self._evicted = []

    @staticmethod
    def applies_to(shape):
        return shape.has_migration or shape.migrates_rows

    def started(self, process):
        same = (process.stack, "migrate", process.build)
        exits = [one.exit_code for one in self.world.processes() if (one.stack, one.role, one.build) == same]
        if process.role == ("client" if self.shape.migrates_rows else "web"):
            self.require(0 in exits, "a task starts before its migration has completed", process)
        elif process.role == "migrate":
            self.require(len(self.run.running("migrate", process.stack)) == 1, "two migrations run at once", process)
            changes = (release for commit, release in self.run.commits.items() if self.run.pushes[commit].stacks)
            commits = sum(release.build == process.build for release in changes)
            new_data = self.exempt(
                sum(step.name in REPLACE_DATA for step in self.run.steps),
                "A job does run if its whole stack has to be created again",
                "specification/releases.md",
            )
            self.require(
                exits.count(0) < commits + new_data or process.stack not in (STACK, f"{STACK}-{STAGING}"),
                "a migration runs again without a commit",
                process,
            )

    def node_left(self, node):
        if self.exempt(not self.run.is_doing(*PLANNED_WORK), "A migration stops if its node is lost"):
            self._evicted += [one for one in self.world.processes() if one.node == node and one.exit_code is None]

    def exited(self, process):
        is_evicted = self.exempt(
            process in self._evicted or process.node in self.run.lost, "A migration stops if its node is lost"
        )
        if process.role == "migrate" and process.stack in (STACK, f"{STACK}-{STAGING}") and not is_evicted:
            self.require(process.exit_code != STOPPED, "a migration is interrupted", process)
