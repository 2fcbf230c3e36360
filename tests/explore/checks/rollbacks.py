"""Guarantee 4: an automatic or default rollback goes to a version that worked."""

from tests.explore.checks.check import Check
from tests.explore.shapes import STACK, WEB


class Rollbacks(Check):
    guarantee = 4

    def __init__(self, run):
        super().__init__(run)
        self._requested = set()
        """The builds that a commit has asked for, and that the service hasn't been given since."""
        self._started = None
        """The build at the latest `stackd start`, which is no update and has no failure action."""
        self._undone = None
        """The build that the latest `service rollback` has left. Repeating the command returns to it."""

    def _has_worked(self, build):
        ran = (one for one in self.world.processes() if (one.stack, one.role, one.build) == (STACK, "web", build))
        return build.is_good and any(one.healthy_at <= self.world.now() for one in ran)

    def committed(self, release):
        self._requested.add(release.build)

    def step_began(self, step):
        if step.name == "start" and not self.shape.reverts:
            self._started = self.world.definitions[WEB].build
        if step.name == "new-leader":  # its first sync repairs drift
            self._requested.add(self.run.release.build)

    def rolling_back(self, release):
        self.require(release.is_good and self._has_worked(release.build), "`rollback` chooses a bad revision", release)

    def redefined(self, service, before, after):
        if service != WEB or not before or before.build == after.build:
            return
        is_manual = self.run.steps[-1].name == "service-rollback"
        is_wanted = after.build in self._requested or (is_manual and after.build == self._undone)
        self.require(is_wanted or self._has_worked(after.build), "a service returns to a build that never worked", after.build)
        self._requested.discard(after.build)
        if before.build != self.run.release.build:
            self._requested.discard(before.build)
        self._undone = before.build if is_manual else None

    async def settled(self):
        if self.run.is_stopped:
            return  # a release can fail only after the start
        is_automatic = self.shape.reverts or self.shape.failure_action == "rollback"
        if is_automatic and not self.run.is_paused:
            build = self.world.definitions[WEB].build
            self.require(build.is_good or build == self._started, "a failed release isn't rolled back", build)
