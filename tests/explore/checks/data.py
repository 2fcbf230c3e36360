"""Guarantee 7: no start on empty or older data Unless you tell it to, and no history expires another's backups."""

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.backup.snapshots import CONSISTENT_TAG
from tests.explore.checks.check import Check
from tests.explore.journal import RECOVERED
from tests.explore.shapes import STACK


class Data(Check):
    guarantee = 7

    def __init__(self, run):
        super().__init__(run)
        self._was_disputed = False

    @staticmethod
    def applies_to(shape):
        return shape.has_rows

    def started(self, process):
        if (process.stack, process.role) == (STACK, "web"):
            self._check_rows(process)

    def moved_without_room(self, process):
        self.require(process.exit_code is None, "stopped for a node without room", process)

    def _check_rows(self, process):
        world, rows = self.world, self.world.rows_on(process.node)
        self.require(len(self.run.running("web")) == 1, "the database runs twice", *self.run.running("web"))
        if rows != world.written:
            used = [permits for permits in world.permitted if permits(rows)]
            self.require(used, "started on other data", process, f"last row {rows[-1:]}", f"instead of {world.written[-1:]}")
            world.written, world.permitted = rows, [one for one in world.permitted if one not in used[:1]]

    async def settled(self):
        for gone, newest in self.world.target.forgotten:
            is_own = gone.era == newest.era and gone.rows[:1] in ((), newest.rows[:1])
            self.require(is_own or CONSISTENT_TAG not in gone.snapshot.tags, "expired another history", gone.snapshot)
        status = await self.world.call(STATUS, Empty())
        self.require(self.run.running("web") or status.health != "healthy", "healthy without a database")
        if self.world.cluster_files and not self._may_need_person():
            self.require(self.run.serving(), "not back without a person", *(one.why for one in status.problems))
            for command in (one for one in self.run.commands[-1:] if one.arguments[:2] == ("cluster", "init")):
                self.require(command.exit_code == 0, "the rebuild reports a failure", command.output)
        disputes = [one.what for one in status.problems if one.code == "volume.disputed"]
        has_cause = self.exempt(
            self._was_disputed or self.run.has_done(*_DISASTERS, until=RECOVERED),
            "When a disk disagrees with the cluster",
            "guides/volumes-and-backups.md",
        )
        self.require(has_cause or not disputes, "disputed without a cause", *disputes)
        self._was_disputed = bool(disputes)

    def _may_need_person(self):
        """Return True until the cluster recovers from a disturbance. A rebuild also meets what older ones left."""
        is_rebuilt = self.exempt(
            self.run.has_done("rebuild-from-git", "rebuild-failing-over", until=RECOVERED), "so a service may start empty"
        )
        until = () if is_rebuilt else RECOVERED
        return self.exempt(self.run.journal.names(until) - _NEED_NO_PERSON, "unless you tell it to")


_NEED_NO_PERSON = {
    *("install", "add-target", "back-up", "export", "edit-cluster-file", "good", "correct", "new-leader"),
    *("rebuild-from-git", "rebuild-failing-over"),
}
_DISASTERS = ("lose-disk", "unmount", "reset-disk", "restore-cluster", "rebuild-on-disks", "rejoin")
