"""`self_heal` undoes a change by hand after its time, but never a rollback or a repair. This is part of guarantee 6."""

from tests.explore.checks.check import Check
from tests.explore.shapes import HEAL_SECONDS, STACK

CHANGES = ("update-good", "update-crash", "scale-by-hand")


class Healing(Check):
    """Judges the changes by hand since the last commit. `Writes` judges what a healing does to data."""

    guarantee = 6

    def __init__(self, run):
        super().__init__(run)
        self.committed(None)

    @staticmethod
    def applies_to(shape):
        return shape.heals

    def committed(self, release):
        self._changed_at = None
        self._has_worked = False
        """The release worked when the first of the changes was made."""
        self._manual_build = None
        self._is_rolled_back = False

    def step_began(self, step):
        if step.name not in (*CHANGES, "service-rollback", "restart", "start"):
            return
        self.run.expect_effects_within(HEAL_SECONDS + 15)
        works = self.witness.works_as(self.run.release, STACK) and not self.world.is_deploying()
        if step.name == "service-rollback":
            self._is_rolled_back = works and self._changed_at is None
            self._has_worked = False
            self._manual_build = None
        elif step.name in CHANGES:
            if self._changed_at is None:
                self._has_worked = works
            self._changed_at = self.world.now()

    def updating(self, build):
        self._manual_build = build

    def started(self, process):
        is_manual_good = self._manual_build is not None and self._manual_build.is_good
        if self._has_worked and is_manual_good and process.build == self.run.release.build:
            is_early = self.world.now() < self._changed_at + HEAL_SECONDS
            has_served = any(other.build == self._manual_build for other in self.world.processes())
            self.require(not (is_early and has_served), "a change by hand is undone before its time", process)

    async def settled(self):
        if self.is_stopped():
            return
        builds = {process.build for process in self.run.running("web")}
        release = self.run.release
        if self._is_rolled_back:
            self.require(release.build not in builds, "self_heal undoes a rollback", release.build)
        elif self._manual_build is not None and self._manual_build.is_good and not release.is_good:
            self.require(self._manual_build in builds, "self_heal undoes a repair", *builds)
        elif self._has_worked and not self._awaits_person():
            self.require(self.witness.works_as(release, STACK), "a change by hand isn't undone", *self.run.running("web"))
            self.committed(release)

    def _awaits_person(self):
        return self.exempt(
            self.shape.has_volume or self.run.is_paused, "stackd only reports the drift", "specification/sources.md"
        )
