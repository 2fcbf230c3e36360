"""Guarantee 7 for a database with `before_update`, and the promises of `rollback --with-data` and `rehearse`."""

from stackd.backup.snapshots import BEFORE_UPDATE_TAG
from tests.explore.checks.check import Check
from tests.explore.data.world import VOLUME
from tests.explore.journal import RECOVERED, SETTLED
from tests.explore.shapes import STACK
from tests.explore.world import NODES


class Restores(Check):
    guarantee = 7

    def __init__(self, run):
        super().__init__(run)
        self._builds = {0}
        self._former_clients = []
        self._checked_rollbacks = 0
        self._unmigrated = {0}
        """The builds that have no migration, or whose migrated data a person has replaced."""

    @staticmethod
    def applies_to(shape):
        return shape.migrates_rows

    def _snapshots(self):
        return [*self.world.target.stored.values(), *(gone for gone, _ in self.world.target.forgotten)]

    def started(self, process):
        world = self.world
        if process.stack != STACK:
            self.require(VOLUME not in world.mounted, "a rehearsal mounts the original")
            for rows in (world.disk(process.node)[name].rows for name in world.mounted):
                self.require(any(rows == one.rows for one in self._snapshots()), "a rehearsal runs on no snapshot", process)
        else:
            self._check_own_start(process)

    def _check_own_start(self, process):
        world, number = self.world, process.build.number
        if number not in self._builds and not self.exempt(
            self.run.has_done("skip-backup", until=RECOVERED), "stackd backup skip", "guides/jobs.md"
        ):
            saved = (_migrations(one.rows) for one in world.target.stored.values() if BEFORE_UPDATE_TAG in one.snapshot.tags)
            self.require(_migrations(world.written) in saved, "a new build starts without a snapshot", process)
        self._builds.add(number)
        if process.role == "web" and world.written != world.rows_on(process.node) == world.undone_to:
            self._check_clients()
            if self.exempt(
                self.run.has_done("lose-disk", "reset-disk", until=RECOVERED),
                "When a disk disagrees",
                "guides/volumes-and-backups.md",
            ):
                return
            self.require(world.written in (one.rows for one in world.disk(process.node).values()), "the replaced data is lost")

    def _check_clients(self):
        """Check each rollback once. A later `volume restore` brings the same rows, but stops only the volume's users."""
        rollbacks = sum("--with-data" in one.arguments for one in self.run.commands)
        if rollbacks > self._checked_rollbacks:
            self.require(all(one.exit_code is not None for one in self._former_clients), "a client has outlived its data")
        self._checked_rollbacks = rollbacks

    def exited(self, process):
        if (process.stack, process.role) == (STACK, "web"):
            self._former_clients = self.run.running("client")

    async def command_ended(self, command):
        self.require(command.exit_code or "bad" not in command.arguments, "a bad migration passes its rehearsal")
        is_overtaken = self.exempt(self.run.steps[-1].delay, "is rolled back, or is superseded")
        if "--with-data" in command.arguments and not is_overtaken and not self.awaits_data():
            self.require(command.exit_code == 0, "an undisturbed rollback fails", command.output)

    async def settled(self):
        if self.exempt(
            self.run.has_done("release", "restore", "restore-elsewhere", "choose", until=SETTLED), "unless you tell it to"
        ):
            self._unmigrated |= self._builds
        self.require({one.snapshot.volume for one in self._snapshots()} <= {VOLUME}, "a rehearsal has written a backup")
        if not (self.is_stopped() or self.awaits_data()):
            left = [name for node in NODES for name in self.world.disk(node) if not name.startswith(VOLUME)]
            left += [one for one in self.world.processes() if one.exit_code is None and one.stack != STACK]
            self.require(not left, "a rehearsal leaves something behind", *left)
            is_up = self.run.serving() and self.run.running("client")
            self.require(is_up or self.has_never_worked(), "the stack stays stopped")
            for number in (one.build.number for one in self.run.running("client")):
                has_migration = number in self._unmigrated or -number in self.world.written
                self.require(has_migration, "a client runs without its migration", number)


def _migrations(rows):
    return [row for row in rows if row < 0]
