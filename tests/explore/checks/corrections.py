"""Guarantee 3: a corrected file takes effect on every replica that has a node, whatever state the service is in."""

from tests.explore.checks.check import PLANNED_WORK, Check
from tests.explore.shapes import STACK, WEB
from tests.explore.world import KILLED

ROLLBACKS = ("rollback", "stack-rollback", "service-rollback", "undo", "undo-failing-over")


class Corrections(Check):
    guarantee = 3

    def __init__(self, run):
        super().__init__(run)
        self._due = None
        """The release that must be in effect once the cluster has settled."""
        self._older_processes = 0
        self._recent = []
        """The releases of which tasks may exist: the one with which the cluster last recovered, and those asked for since."""

    def recovered(self):
        self._recent = [self.run.release]

    def redefined(self, service, before, after):
        if service == WEB and after:  # a rollback or a manual change brings a version without a commit
            replicas = self.shape.replicas if self.shape.is_global else after.replicas
            self._recent.append(self.run.release._replace(build=after.build, replicas=replicas))

    def rolling_back(self, release):
        if release:
            self._recent.append(release)

    def step_began(self, step):
        if self.exempt(step.name in (*ROLLBACKS, "pause"), "stops deploying a fix if the update is paused or rolled back"):
            self._due = None

    def updating(self, build):
        self._due = None

    def scaling(self):
        self._due = None

    def node_left(self, node):
        has_migration = any(one.node == node for one in self.run.running("migrate"))
        if self.exempt(has_migration and not self.run.is_doing(*PLANNED_WORK), "if the migration loses its node"):
            self._due = None

    def exited(self, process):
        if self._due and (process.build, process.exit_code) == (self._due.build, KILLED):
            is_new = any(process is other for other in self.world.processes()[self._older_processes :])
            is_update = len({(one.build, one.secret, self.has_members(one)) for one in self._recent}) > 1
            fails_release = is_new and (is_update or self.shape.reverts)  # a mere change of scale recovers
            if self.exempt(fails_release and process.node not in self.run.away, "one of its new tasks is killed"):
                self._due = None

    def committed(self, release):
        self._recent.append(release)
        is_gated = self.exempt(self.shape.gate and not self.run.is_doing("correct"), "its approval or deployment window")
        stacks = self.run.pushes[self.run.newest_commit].stacks
        if is_gated:
            self._due = None
        elif STACK in stacks:
            self._due = release

    def retried(self, stacks):
        if STACK in stacks and not self.is_gated():
            self._due = self.run.release

    def approved(self, release):
        if not self.exempt(STACK in self.run.rejected, "stops deploying a fix if the update is paused or rolled back"):
            self._due = release

    async def settled(self):
        self._older_processes = len(self.world.processes())
        if self.exempt(not self.run.placeable(self.run.release.replicas), "fails if no node can take any of its replicas"):
            if self.awaits_data() and self._due and self._due.replicas <= self.shape.replicas:
                return  # the release stays due
            self._due = None
        if self.is_stopped() or self.meets_blocked_path() or (self.shape.has_rows and self.awaits_data()):
            return  # the release stays due
        if self.awaits_member():
            return
        release, self._due = self._due, None
        if release and all(release.part(stack).is_good for stack in self.run.group_of(STACK)):
            await self._check_effect(release)

    async def _check_effect(self, release):
        run = self.run
        builds = [one.build for one in run.serving()]
        placeable = self.exempt(run.placeable(release.replicas), "reaches every replica that has a node to run on")
        is_added = placeable < release.replicas > min(one.replicas for one in self._recent)
        if self.exempt(self.shape.reverts and is_added, "A release fails if it adds a replica that no node can take"):
            return
        self.require(builds == [release.build] * placeable, "a good release doesn't reach every replica", *builds)
        self.require(run.running("web") == run.serving(), "a broken replica remains", *run.running("web"))
        self.require(all(one.secret == release.secret for one in run.serving()), "a replica has an old secret")
        workers = [one.build for one in run.running("worker")]
        has_worker = bool(release.worker) and not self.is_worker_stopped()
        self.require(workers == [release.worker] * has_worker, "a service isn't added or removed", *workers)
        names = {one.slot.partition(".")[0] for one in run.running("worker")}
        self.require(names <= {f"{STACK}_{release.worker_name}"}, "a service keeps its old name", *names)
        if self.shape.has_schedule:
            last = [one.build for one in self.world.processes() if one.role == "cron"][-1:]
            self.require(last == [release.build], "a scheduled job doesn't run the good release", *last)
        is_short = placeable < release.replicas and not self.shape.is_global
        is_shared = self.shape.has_partner  # `Verdicts` knows which stacks decide a result
        if not (self.exempt(is_short, "the deployment doesn't converge") or is_shared or self.is_worker_stopped()):
            latest = (await run.history())[0]
            self.require(latest.result == "converged", "a release that works hasn't converged", latest.result, latest.message)
