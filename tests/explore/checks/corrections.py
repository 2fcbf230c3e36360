"""Guarantee 3: a corrected file takes effect on every replica that has a node, whatever state the service is in."""

from tests.explore.checks.check import KILLED, PLANNED_WORK, Check
from tests.explore.shapes import STACK

ROLLBACKS = ("rollback", "stack-rollback", "service-rollback", "undo", "undo-failing-over")


class Corrections(Check):
    guarantee = 3

    def __init__(self, run):
        super().__init__(run)
        self._due = None
        """The release that must be in effect once the cluster has settled."""
        self._was_data_cut_off = False

    def step_began(self, step):
        if self.exempt(step.name in (*ROLLBACKS, "pause"), "A pause or a rollback stops it"):
            self._due = None
        if self.exempt(
            step.name in ("kill-task", "outage", "lose-disk", "unmount", "reset-disk"), "one of its new tasks is killed"
        ):
            self._due = None

    def node_left(self, node):
        has_all_data = self.shape.has_data and {one.node for one in self.run.running("web")} <= {node}
        self._was_data_cut_off |= self.exempt(has_all_data and self.run.is_doing("partition"), "no replica has a node")
        has_migration = any(one.node == node for one in self.run.running("migrate"))
        if self.exempt(has_migration and not self.run.is_doing(*PLANNED_WORK), "its migration loses its node"):
            self._due = None

    def exited(self, process):
        """Notice an outage that outlasts the commit. It fails an update for good, but a mere change of scale recovers."""
        if self._due and (process.build, process.exit_code) == (self._due.build, KILLED):
            is_update = len({(one.build, one.secret, self._has_members(one)) for one in self.run.commits.values()}) > 1
            if self.exempt(self.run.has_done("outage") and (is_update or self.shape.reverts), "one of its new tasks is killed"):
                self._due = None

    def _has_members(self, release):
        """Return True if the replicas are members. The `defaults` line then gives their tasks `unhealthy: keep`."""
        return self.shape.members or (self.shape.has_line and self.shape.has_volume and release.replicas > 1)

    def committed(self, release):
        is_gated = self.exempt(self.shape.gate and not self.run.is_doing("correct"), "It waits for its approval or window")
        self._due = None if is_gated else release

    def approved(self, release):
        self._due = release

    async def settled(self):
        has_timed_out = self._was_data_cut_off and "which is down" in (await self.run.history())[0].message
        self._was_data_cut_off = False
        if self.exempt(
            has_timed_out or not self.run.placeable(self.run.release.replicas), "an update of which no replica has a node"
        ):
            self._due = None
        if self.is_stopped() or (self.shape.has_rows and self.awaits_data()):
            return  # the release stays due
        if self.exempt(
            self._has_members(self.run.release) and self.run.awaits_data(), "A release of members waits for a missing one"
        ):
            return
        release, self._due = self._due, None
        if release and release.is_good:
            await self._check_effect(release)

    async def _check_effect(self, release):
        run = self.run
        builds = [one.build for one in run.serving()]
        placeable = self.exempt(run.placeable(release.replicas), "every replica that has a node")
        is_added = placeable < release.replicas > min(one.replicas for one in run.commits.values())
        if self.exempt(self.shape.reverts and is_added, "A release that adds such a replica fails"):
            return
        self.require(builds == [release.build] * placeable, "a good release doesn't reach every replica", *builds)
        self.require(run.running("web") == run.serving(), "a broken replica remains", *run.running("web"))
        self.require(all(one.secret == release.secret for one in run.serving()), "a replica has an old secret")
        workers = [one.build for one in run.running("worker")]
        self.require(workers == [release.worker] * bool(release.worker), "a service isn't added or removed", *workers)
        names = {one.slot.partition(".")[0] for one in run.running("worker")}
        self.require(names <= {f"{STACK}_{release.worker_name}"}, "a service keeps its old name", *names)
        if self.shape.has_schedule:
            last = [one.build for one in self.world.processes() if one.role == "cron"][-1:]
            self.require(last == [release.build], "a scheduled job doesn't run the good release", *last)
        is_short = placeable < release.replicas and not self.shape.is_global
        if not self.exempt(is_short, "the deployment doesn't converge"):
            latest = (await run.history())[0]
            self.require(latest.result == "converged", "a release that works hasn't converged", latest.result, latest.message)
