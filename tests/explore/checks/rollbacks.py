"""Guarantee 4: an automatic or default rollback goes to a version that worked."""

from tests.explore.checks.check import Check
from tests.explore.shapes import STACK, WEB


class Rollbacks(Check):
    guarantee = 4

    def __init__(self, run):
        super().__init__(run)
        self._requested = set()
        """The builds that a commit has asked for, and that the service hasn't been given since."""
        self._undone = None
        """The build that the latest `service rollback` has left. Repeating the command returns to it."""
        self._last_working = None
        """The build that all replicas ran when the cluster last settled, unless another one may have worked since."""

    def _has_worked(self, build):
        ran = (one for one in self.world.processes() if (one.stack, one.role, one.build) == (STACK, "web", build))
        return self.seems_to_work(build) and any(one.healthy_at <= self.world.now() for one in ran)

    def committed(self, release):
        self._requested.add(release.build)

    def requested_again(self):
        self._requested.add(self.run.release.build)

    def started(self, process):
        if (
            (process.stack, process.role) == (STACK, "web")
            and process.build != self._last_working
            and self.seems_to_work(process.build)
        ):
            self._last_working = None

    def updating(self, build):
        self._requested.add(build)

    def rolling_back(self, release):
        if release:
            self.require(
                self.seems_to_work(release) and self._has_worked(release.build), "`rollback` chooses a bad revision", release
            )

    def refused(self, message):
        if self.exempt(not self.run.is_doing("rollback", "stack-rollback", "service-rollback"), "The guarantee covers"):
            return
        if not (self.is_stopped() or self.awaits_data() or self.has_never_worked()):
            self.require(self.seems_to_work(self.world.definitions[WEB].build), "a bad release can't be rolled back", message)

    def redefined(self, service, before, after):
        if service == WEB and before and after and before.build != after.build:
            self._check_change(before, after)

    def _check_change(self, before, after):
        is_manual = self.exempt(self.run.is_doing("service-rollback"), "A second `service rollback` undoes the first")
        is_wanted = after.build in self._requested or (is_manual and after.build == self._undone)
        self.require(is_wanted or self._has_worked(after.build), "a service returns to a build that never worked", after.build)
        if not is_wanted and self._last_working and not self.seems_to_work(before.build):
            self.require(after.build == self._last_working, "a rollback skips the last build that worked", after.build)
        self._requested.discard(after.build)
        if before.build != self.run.release.build:
            self._requested.discard(before.build)
        self._undone = before.build if is_manual else None

    async def settled(self):
        if self.is_stopped() or self.awaits_data() or self.has_never_worked():
            return
        build = self.world.definitions[WEB].build
        self._last_working = self.witness.working_builds(STACK).get("web", self._last_working)
        is_automatic = self.shape.reverts or self.shape.failure_action == "rollback"
        if is_automatic and not self.exempt(self.run.is_paused, "A deployment can wait without limit for a person's decision"):
            self.require(self.seems_to_work(build), "a failed release isn't rolled back", build)
