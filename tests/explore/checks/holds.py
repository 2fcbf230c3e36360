"""Guarantee 4 after a rollback: a person's rollback stays, and a failed release runs again exactly when somebody asks."""

from tests.explore.checks.check import Check
from tests.explore.checks.migrations import REBUILDS
from tests.explore.shapes import STACK


class Holds(Check):
    guarantee = 4

    def __init__(self, run):
        super().__init__(run)
        self._left = {}
        """For each stack, the rejected release that it had stopped running when the cluster last settled."""
        self._target = None
        """The release that the last rollback has chosen, if it is known."""

    def rolling_back(self, release):
        self._target = release

    async def settled(self):
        # A rollback to an earlier commit with the same files leaves nothing.
        rejected = {stack: release for stack, release in self.run.rejected.items() if release != self._target}
        for stack, release in self._left.items():
            if rejected.get(stack) is release and not self.has_drift():
                self.require(not self.witness.works_as(release, stack), "a person's rollback is undone", stack)
        self._left = {stack: release for stack, release in rejected.items() if not self.witness.works_as(release, stack)}


class Retries(Check):
    """Judges which programs start after a step that changes no stack, if that step has had the cluster to itself."""

    guarantee = 4

    def __init__(self, run):
        super().__init__(run)
        self._steps = 0
        self._older_processes = 0
        self._is_rolled_back = False
        """The newest commit's build has started, and stackd has put another in its place."""
        self._must_retry = False
        self._may_retry = True
        self._may_migrate = True

    def step_began(self, step):
        self._steps += 1
        self._must_retry = False
        self._may_retry = True
        self._may_migrate = True

    def committed(self, release):
        push = self.run.pushes[self.run.newest_commit]
        self._may_retry = bool(push.stacks or push.overlays)
        self._may_migrate = self._may_retry

    def committed_nothing(self):
        previous = list(self.run.pushes.values())[-2]
        self._must_retry = STACK in previous.stacks
        self._may_retry = True

    def retried(self, stacks):
        self._must_retry = self._may_retry = STACK in stacks

    async def settled(self):
        processes = self.world.processes()
        build = self.run.release.build
        if self._steps == 1 and not (self.is_stopped() or self.awaits_data() or self.is_gated() or self.has_drift()):
            self._check_starts(_roles(processes[self._older_processes :], build))
        other = self.witness.working_builds(STACK).get("web", build)
        is_automatic = (self.shape.reverts or self.shape.failure_action == "rollback") and not self.run.rejected
        self._is_rolled_back = is_automatic and other != build and "web" in _roles(self._since_change(processes), build)
        self._older_processes = len(processes)
        self._steps = 0

    def _since_change(self, processes):
        changed_at = max(push.at for push in self.run.pushes.values() if STACK in push.stacks)
        return [process for process in processes if process.ended_at >= changed_at]

    def _check_starts(self, started):
        build = self.run.release.build
        if self._is_rolled_back and self._must_retry:
            self.require("web" in started, "a release isn't retried", build)
        if self._is_rolled_back and not self._may_retry:
            self.require("web" not in started, "a release is retried unasked", build)
        attempts = [process for process in self.world.processes()[: self._older_processes] if process.role == "migrate"]
        is_new_stack = self.exempt(
            self.run.is_doing(*REBUILDS),
            "A job does run if its whole stack has to be created again",
            "specification/releases.md",
        )
        if not self._may_migrate and not is_new_stack and _roles(attempts, build):
            self.require("migrate" not in started, "a migration is repeated unasked", build)


def _roles(processes, build):
    return {process.role for process in processes if (process.stack, process.build) == (STACK, build)}
