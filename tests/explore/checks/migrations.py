"""Guarantee 5: nothing interrupts a running migration, and no task starts on a build whose migration hasn't completed."""

from tests.explore.checks.check import STOPPED, Check


class Migrations(Check):
    guarantee = 5

    @staticmethod
    def applies_to(shape):
        return shape.has_migration

    def started(self, process):
        same = (process.stack, "migrate", process.build)
        exits = [one.exit_code for one in self.world.processes() if (one.stack, one.role, one.build) == same]
        if process.role == "web":
            self.require(0 in exits, "a task starts before its migration has completed", process)
        elif process.role == "migrate":
            self.require(len(self.run.running("migrate", process.stack)) == 1, "two migrations run at once", process)
            commits = sum(one.build == process.build for one in self.run.commits.values())
            self.require(exits.count(0) < commits, "a migration runs again without a commit", process)

    def exited(self, process):
        if process.role == "migrate" and process.node not in self.run.away:
            self.require(process.exit_code != STOPPED, "a migration is interrupted", process)
