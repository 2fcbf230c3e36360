"""Guarantee 3: a corrected file takes effect on every replica that has a node, whatever state the service is in."""

from tests.explore.checks.check import Check


class Corrections(Check):
    guarantee = 3

    def __init__(self, run):
        super().__init__(run)
        self._due = None
        """The release that must be in effect once the cluster has settled."""

    def step_began(self, step):
        if step.name in ("rollback", "service-rollback", "pause", "kill-task"):
            self._due = None

    def node_left(self, node):
        if self.run.running("migrate"):
            self._due = None

    def committed(self, release):
        self._due = release if not self.shape.gate or self.run.steps[-1].name == "correct" else None

    def approved(self, release):
        self._due = release

    async def settled(self):
        if self.run.is_stopped:
            return  # the release is due after the start
        run, (release, self._due) = self.run, (self._due, None)
        if release is None or not release.is_good:
            return
        builds, placeable = [one.build for one in run.serving()], run.placeable(release.replicas)
        self.require(builds == [release.build] * placeable, "a good release doesn't reach every replica", *builds)
        self.require(run.running("web") == run.serving(), "a broken replica remains", *run.running("web"))
        workers = [one.build for one in run.running("worker")]
        self.require(workers == [release.worker] * bool(release.worker), "a service isn't added or removed", *workers)
        if self.shape.has_schedule:
            last = [one.build for one in self.world.processes() if one.role == "cron"][-1:]
            self.require(last == [release.build], "a scheduled job doesn't run the good release", *last)
        if builds == [release.build] * (placeable if self.shape.is_global else release.replicas):
            latest = (await run.history())[0]
            self.require(latest.result == "converged", "a release that works hasn't converged", latest.result, latest.message)
