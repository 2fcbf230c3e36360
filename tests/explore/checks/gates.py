"""Guarantee 6: no commit changes a stack before its approval or window, and what is previewed is what is done."""

from tests.explore.checks.check import Check
from tests.explore.operations import is_window_open
from tests.explore.shapes import MIGRATION, NEIGHBOUR, STACK, WEB


class Gates(Check):
    guarantee = 6

    def __init__(self, run):
        super().__init__(run)
        self._admitted = []
        """The releases that have passed the gate, and those to which a user has rolled back."""
        self._ever_admitted = []
        self._migrations = set()
        """The builds that have passed the gate since their migration last completed."""
        self._is_held = False
        """A rollback holds the source until the next commit, also while the window is open."""

    @staticmethod
    def applies_to(shape):
        return bool(shape.gate)

    def _admit(self, release):
        self._admitted.append(release)
        self._ever_admitted.append(release)
        self._migrations.add(release.build)

    def _admit_if_open(self):
        if is_window_open(self.run) and not self._is_held:
            self._admit(self.run.release)

    def approved(self, release):
        self.require(release.is_good or not self.shape.has_staging, "a release that failed on staging is promoted", release)
        self._admit(release)

    def committed(self, release):
        self._is_held = False
        self._admit_if_open()

    def retried(self, stacks):
        self._is_held = False
        self._admit_if_open()

    def rolling_back(self, release):
        self._is_held = True
        self._admitted += [release] if release else self._ever_admitted

    def redefined(self, service, before, after):
        self._admit_if_open()
        if service == WEB and not self.exempt(
            self.run.is_doing("service-rollback"), "Manual and automatic rollbacks need no approval"
        ):
            allowed = [(one.build, one.replicas) for one in self._admitted]
            if before and self.exempt(self.shape.reverts and not before.build.is_good, "automatic rollbacks need no approval"):
                allowed += [(one.build, one.replicas) for one in self._ever_admitted]
            self.require(after and after[:2] in allowed, "a service changes ahead of its gate", service, after)
        elif service.startswith(f"{STACK}_worker"):
            is_undone = self.exempt(self.run.is_doing("stack-rollback"), "Manual and automatic rollbacks need no approval")
            releases = self._admitted if is_undone else self._admitted[-1:]
            if before and self.exempt(not before.build.is_good, "automatic rollbacks need no approval"):
                releases = self._ever_admitted
            allowed = [one.worker if service == f"{STACK}_{one.worker_name}" else None for one in releases]
            self.require((after and after.build) in allowed, "a service changes ahead of its gate", service)

    def started(self, process):
        self._admit_if_open()
        if (process.stack, process.role) == (STACK, "migrate"):
            self.require(process.build in self._migrations, "a migration runs ahead of its gate", process)

    def exited(self, process):
        if (process.stack, process.role, process.exit_code) == (STACK, "migrate", 0):
            self._migrations.discard(process.build)

    async def settled(self):
        # Going back to an earlier release is a change too. Only the latest may be restored, as a repair of drift.
        del self._admitted[:-1]


class Previews(Check):
    """Compares the preview of an approval or a rollback with the services that change before the next step."""

    guarantee = 6

    def step_began(self, step):
        self._announced, self._has_migrated = None, False

    def started(self, process):
        self._has_migrated |= (process.stack, process.role) == (STACK, "migrate")

    def previewed(self, services):
        self._announced, self._before = services, self.world.definitions
        self._was_idle = not self.world.is_deploying()

    async def settled(self):
        if self._announced is not None:
            self._compare()

    def _compare(self):
        if self.exempt(not self._was_idle or self.run.commands[-1].exit_code != 0, "an earlier deployment is unfinished"):
            return
        before, after = self._before, self.world.definitions
        changed = {name for name in before | after if name.startswith(f"{STACK}_") and before.get(name) != after.get(name)}
        changed |= {name for name in after if name.startswith(NEIGHBOUR) and before.get(name) != after[name]}
        if self._has_migrated:
            changed.add(MIGRATION)
        self.require(changed == self._announced, "the preview differs from the effect", self._announced, changed)
