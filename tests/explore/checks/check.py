"""The events that a check can observe."""

from tests.explore.journal import CORRECTED, RECOVERED
from tests.explore.shapes import STACK
from tests.support.exemptions import exempt

PLANNED_WORK = ("drain", "drain-each", "relabel")
"""The operations that take tasks off a node that still works."""


class Check:
    """Observes one `Run` for violations of the guarantee with the number `guarantee`."""

    guarantee = 0
    knows_database_releases = False
    """Most checks assume that `db` never changes, so they can't judge a shape with `releases_database`."""

    def __init__(self, run):
        self.run, self.shape, self.world = run, run.shape, run.world
        self.witness = run.witness

    @staticmethod
    def applies_to(shape):
        return True

    def require(self, holds, violation, *details):
        if not holds:
            rule = f"{self.guarantee}: {violation}"
            self.run.violations.setdefault(rule, ", ".join(map(str, details)))
            self.run.log("VIOLATED", rule, *details)

    exempt = staticmethod(exempt)

    def has_met_outage(self, command):
        """Return True if a command has reported the failure of a build that a retry has repaired since."""
        is_announced = command.exit_code == 5 and "be retried automatically" in " ".join(command.output.split())
        return self.exempt(
            is_announced and command.commit in self.run.commits_during_outage,
            "The first failure is reported at once",
            "specification/builds.md",
        )

    def is_stopped(self):
        return self.exempt(self.run.is_stopped, "but runs nothing until you run `stackd start`")

    def is_worker_stopped(self):
        return self.exempt(self.run.is_worker_stopped, "or the service is stopped", "reference/commands.md")

    def is_gated(self, stack=STACK):
        """Return True if the newest commit has yet to be let into this stack in production."""
        is_good = all(self.run.release.part(member).is_good for member in self.run.group_of(stack))
        is_unproven = self.shape.has_staging and not is_good
        return self.exempt(
            is_unproven or (self.shape.gate and self.run.admitted != self.run.newest_commit),
            "waits for its approval or deployment window",
        )

    def is_interrupted(self):
        """Return True if a person has paused an update, or a restart may have failed halfway. Every version is right then."""
        has_failed = self.exempt(
            self.run.journal.has_overlapped(("restart", "restart-members"), ("outage", "kill-task"), until=CORRECTED),
            "can still fail if one of its new tasks is killed",
        )
        return has_failed or self.exempt(
            self.run.is_paused, "A paused update stops no more tasks", "specification/semantics.md"
        )

    def has_drift(self):
        return self.exempt(self.run.has_drift, "Drift lasts until a commit changes that stack", "reference/commands.md")

    def crashes_late(self, build):
        return not build.is_good and self.seems_to_work(build)

    def awaits_data(self):
        return self.exempt(self.run.awaits_data(), "never starts on empty or outdated data in place of its own data")

    def has_members(self, release):
        """Return True if the replicas are members. Their tasks then get `unhealthy: keep`."""
        return bool(self.shape.members or (self.shape.has_volume and release.replicas > 1))

    def awaits_member(self):
        """Return True while a member has no node with room for it, or with its data."""
        release = self.run.release
        return self.exempt(
            self.has_members(release) and (self.run.awaits_data() or self.run.placeable(release.replicas) < release.replicas),
            "a replicated database waits for a missing replica to return",
        )

    def meets_blocked_path(self):
        """Return True if a firewall is between the entry node and the service, or a node that its new tasks may need."""
        return self.exempt(
            self.shape.has_probes and self.world.blocked, "a deployment that failed because the proxies were cut off"
        )

    def has_never_worked(self):
        """Return True if the first deployment on a rebuilt cluster didn't get the time to work."""
        return self.exempt(
            any(name.startswith("rebuild") for period in self.run.journal.periods(until=RECOVERED) for name in period[:-1]),
            "Some version must have worked",
        )

    def seems_to_work(self, version):
        """Return True for a good build or release, and for one that crashes too late to be told from a good one."""
        return version.is_good or self.exempt(
            version.outlasts_monitor, "A version has worked once it has stayed ready for `monitor`"
        )

    def step_began(self, step): ...

    def requested_again(self):
        """Observe an explicit deployment of unchanged files."""

    def committed(self, release): ...

    def committed_nothing(self):
        """Observe that the newest commit is empty."""

    def retried(self, stacks):
        """Observe a deployment with `--retry`."""

    def updating(self, build):
        """Observe a `service update` of web."""

    def scaling(self):
        """Observe a `service scale` of web."""

    def rolled_back_service(self):
        """Observe that a `service rollback` of web was accepted."""

    def approved(self, release): ...

    def rolling_back(self, release):
        """Observe the target that `stackd rollback` has chosen, or None if the command alone knows it."""

    def refused(self, message):
        """Observe that stackd has refused the current step."""

    def previewed(self, services):
        """Observe the names of the services that the next command says it will change."""

    def rebuild_planned(self, plan):
        """Observe the result of `plan --rebuild` at the moment at which all hosts are lost."""

    def moved_without_room(self, process):
        """Observe the end of an attempt to move the data of a process to a node that has no room for it."""

    def node_left(self, node): ...

    def build_began(self, node): ...

    def redefined(self, service, before, after):
        """Observe a change of a service's definition, which is None while the service doesn't exist."""

    def routes_changed(self): ...

    def started(self, process): ...

    def exited(self, process): ...

    def paused(self, process): ...

    def resumed(self, process): ...

    async def deploying(self):
        """Observe that the newest files are about to be deployed."""

    async def command_ended(self, command): ...

    async def settled(self): ...

    def recovered(self):
        """Observe that the settled cluster has all its nodes, and works as the newest commit asks."""
