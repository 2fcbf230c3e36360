"""`self_heal` undoes a change by hand after its time, but never a rollback or a repair. This is part of guarantee 6."""

from tests.explore.checks.check import Check
from tests.explore.shapes import HEAL_SECONDS, STACK, WEB


class Healing(Check):
    """Judges the changes by hand since the last commit. `Writes` judges what a healing does to data."""

    guarantee = 6

    def __init__(self, run):
        super().__init__(run)
        self._forget_changes()

    @staticmethod
    def applies_to(shape):
        return shape.heals

    def _forget_changes(self):
        self._changed_at = None
        self._is_due = False
        """The release worked when the first of the changes was made, and none of them is a rollback."""
        self._good_build = None
        """The build of the last update by hand, if it works."""
        self._has_left_release = False
        """The last change is a rollback to another build than the release's."""

    def committed(self, release):
        self._forget_changes()

    def scaling(self):
        if self._changed_at is None:
            self._is_due = self.witness.works_as(self.run.release, STACK) and not self.world.is_deploying()
        self._changed_at = self.world.now()

    def updating(self, build):
        self.scaling()
        self._good_build = build if build.is_good else None
        self._has_left_release = False

    def rolled_back_service(self):
        self._forget_changes()
        self._changed_at = self.world.now()
        self._has_left_release = self.world.definitions[WEB].build != self.run.release.build

    def started(self, process):
        has_replaced = any(other.build == self._good_build for other in self.world.processes())
        if self._is_due and has_replaced and process.build == self.run.release.build:
            is_time = self.world.now() >= self._changed_at + HEAL_SECONDS
            self.require(is_time, "a change by hand is undone before its time", process)

    async def settled(self):
        if self.is_stopped():
            return
        builds = {process.build for process in self.run.running("web")}
        release = self.run.release
        is_reported = self.exempt(self.shape.has_volume, "stackd only reports the drift", "specification/sources.md")
        if self._has_left_release:
            self.require(release.build not in builds, "self_heal undoes a rollback", release.build)
        elif self._good_build is not None and not release.is_good:
            self.require(self._good_build in builds, "self_heal undoes a repair", *builds)
        elif self._is_due and not is_reported:
            self.require(self.witness.works_as(release, STACK), "a change by hand isn't undone", *self.run.running("web"))
            self._forget_changes()
