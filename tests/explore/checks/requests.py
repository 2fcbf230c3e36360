"""Guarantee 11: a service with a route is released without a failed request."""

from stackd.engine.state.routes.request_limits import WAIT_SECONDS
from tests.explore.checks.check import Check
from tests.explore.checks.corrections import ROLLBACKS
from tests.explore.checks.results import EXIT_CODES
from tests.explore.journal import SETTLED
from tests.explore.shapes import STACK, WEB
from tests.explore.world import KILLED, STOPPED

CAUSES = {"crash": "non-zero exit (1)", "unreachable": "listens on 127.0.0.1", "erroring": "with status 500"}
"""The bad builds that never serve, and what a deployment says about each."""

NEVER_START = ("unplaceable", "unpullable")
"""The bad builds whose release excuses no failed request."""

CRASH_LOOP_SECONDS = 30


class Requests(Check):
    guarantee = 11

    def __init__(self, run):
        super().__init__(run)
        self._has_served = False
        self._is_covered = False
        """True from when the site has settled on a good build, until something happens that may cost requests."""
        self._waiting_since = None
        self._killed_at = -CRASH_LOOP_SECONDS
        self._newest = {}
        """The number of the build that has last opened each replica's volume."""
        self._asked_for = None
        """The build to which a person has returned the service, until it gets another."""

    @staticmethod
    def applies_to(shape):
        return shape.has_route

    def step_began(self, step):
        if self.exempt(step.name in ("stop", "outage"), "A service that is stopped, or keeps crashing, answers 503"):
            self._is_covered = False

    def node_left(self, node):
        is_used = self.shape.has_volume or any(one.node == node for one in self.run.running("web"))
        if self.exempt(is_used and (self.shape.has_volume or not self.run.is_doing("drain", "drain-each")), "loses its node"):
            self._is_covered = False

    def redefined(self, service, before, after):
        if service == WEB and before and after and before.build != after.build:
            is_asked = self.exempt(
                self.run.has_done(*ROLLBACKS, "git-revert", until=SETTLED), "never starts on newer data unless you ask"
            )
            self._asked_for = after.build if is_asked else None
        is_bad = service == WEB and after and not after.build.is_good
        if is_bad and self.exempt(after.build.kind not in NEVER_START, "crashes or is unreachable"):
            is_down = self.exempt(not self.run.serving(), "they may fail if a release is under way")
            has_data = self.exempt(self.shape.has_volume, "The service is down until you roll back")
            self._is_covered &= not (is_down or has_data)

    def routes_changed(self):
        now, backends = self.world.now(), [process for process, _ in self.world.backends().values()]
        if self.exempt(self._has_served, "the previous task listened on a port"):
            early = [one for one in backends if one.healthy_at > now]
            self.require(not early, "a task gets requests before it listens", *early)
        since = self._waiting_since or now
        self._waiting_since = None if backends or not self._is_covered else since
        if self._is_covered:
            self.require(backends or self.world.holds_requests(), "requests are refused")
            self.require(now - since < WAIT_SECONDS, "requests wait for too long")

    def started(self, process):
        if (process.stack, process.role) == (STACK, "web") and self.shape.has_volume and self.shape.is_usual:
            is_asked = process.build == self._asked_for
            is_older = process.build.number < self._newest.get(process.slot, 0)
            self.require(is_asked or not is_older, "old code starts on newer data", process)
            self._newest[process.slot] = process.build.number

    def exited(self, process):
        if self.shape.ignores_signal:
            self.routes_changed()  # the kill at the end of its grace period must not excuse the wait for it
        if process.exit_code == KILLED:
            is_repeated = self.exempt(self.world.now() - self._killed_at < CRASH_LOOP_SECONDS, "keeps crashing, answers 503")
            may_start = self.world.is_deploying() and self.run.release.build.kind not in NEVER_START
            self._is_covered &= not (is_repeated or self.exempt(may_start, "they may fail if a release is under way"))
            self._killed_at = self.world.now()
        if self._is_covered and process.exit_code == STOPPED:
            is_routed = any(one is process for one, _ in self.world.backends().values())
            self.require(not is_routed, "a task is stopped while it gets requests", process)

    async def command_ended(self, command):
        has_failed = command.revision and command.exit_code in (EXIT_CODES["failed"], EXIT_CODES["rolled_back"])
        is_newest = command.commit == self.run.newest_commit
        if has_failed and is_newest and self.shape.is_usual and self._is_only_to_blame(build := self.run.release.build):
            self.require(CAUSES[build.kind] in command.output, "a failed release doesn't say why", command.output)
            has_way_back = command.exit_code == EXIT_CODES["rolled_back"] or "`stackd rollback" in command.output
            self.require(has_way_back, "a failed release doesn't name the rollback command", command.output)

    def _is_only_to_blame(self, build):
        has_run = any(one.build == build for one in self.world.processes())
        is_last = self.exempt(self.run.is_doing(*CAUSES), "crashes or is unreachable")
        return has_run and is_last and ((worker := self.run.release.worker) is None or worker.is_good)

    async def settled(self):
        self.routes_changed()
        serving = self.run.serving()
        self._has_served |= bool(serving)
        self._is_covered = bool(serving) and all(one.build.is_good for one in self.run.running("web"))
