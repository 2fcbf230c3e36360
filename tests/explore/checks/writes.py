"""Guarantees 4 and 7 for data on any kind of mount. The truth is the list of the programs that have written to each volume."""

from tests.explore.checks.check import Check
from tests.explore.shapes import DATABASE, STACK


class Writes(Check):
    """Old code never starts unasked on what a later build has written, and a build that has written nothing is reverted."""

    guarantee = 7
    knows_database_releases = True

    def __init__(self, run):
        super().__init__(run)
        self._asked_after = 0
        """The number of the newest build at the last time that a user has asked for an older one."""
        self._newest = 0
        self._steps = 0
        self._worked = None

    @staticmethod
    def applies_to(shape):
        return shape.has_data or shape.releases_database

    def step_began(self, step):
        self._steps += 1
        if self.exempt(step.name == "service-rollback", "old code never starts on newer data unless you ask"):
            self._asked_after = self._newest

    def committed(self, release):
        if max(release.build.number, release.database.number) < self._newest:
            self._asked_after = self._newest
        self._newest = max(self._newest, release.build.number, release.database.number)

    def rolling_back(self, release):
        self._asked_after = self._newest

    def started(self, process):
        has_key = not self.shape.is_usual and (self.shape.reverts or self.shape.failure_action == "rollback")
        asked_after = self._newest if has_key else self._asked_after
        accepted = self.exempt(asked_after, "old code never starts on newer data unless you ask")
        later = [build for build in self.world.writers_of(process) if build.number > max(process.build.number, accepted)]
        *earlier, _ = (other for other in self.world.processes() if other.slot == process.slot)
        is_restart = self.exempt(
            bool(earlier) and earlier[-1].build == process.build,
            "A replica that the update hasn't reached yet is restarted with its own version",
            "specification/releases.md",
        )
        peers = (other for other in self.world.processes() if other is not process and other.exit_code is None)
        is_joining = self.exempt(
            any(peer.build == process.build and self.world.shares_data(peer, process) for peer in peers),
            "further replicas may join those that still run it",
            "specification/releases.md",
        )
        self.require(is_restart or is_joining or not later, "old code starts on newer data", process, *later)
        running = (other for other in self.world.processes() if other.exit_code is None and other.data)
        rivals = [other for other in running if process.data and other.service != process.service]
        if self.shape.releases_database and process.build.number < self._newest:
            self.require(not rivals, "a revert starts a second database on the same data", process, *rivals)

    async def settled(self):
        working = self.witness.working_builds(STACK).get("web")
        is_checked = self.shape.data_mount == DATABASE and not self.shape.on_file_server  # for writes, by its node
        if is_checked and self._worked is not None and self._steps == 1:
            writers = self.world.writers_of(self.world.processes()[-1])
            is_untouched = writers[-1] == self._worked
            self.require(working or not is_untouched, "down for data that nothing has written to", self._worked)
        self._worked = working
        self._steps = 0
