"""The events that a check can observe."""

from itertools import pairwise

STOPPED, KILLED = 143, 137
"""The exit codes of a process that stackd has stopped, and of one that was killed or lost with its node."""

PLANNED_WORK = ("drain", "drain-each", "relabel")
"""The operations that take tasks off a node that still works."""


class Check:
    """Observes one `Run` for violations of the guarantee with the number `guarantee`."""

    guarantee = 0

    def __init__(self, run):
        self.run, self.shape, self.world = run, run.shape, run.world

    @staticmethod
    def applies_to(shape):
        return True

    def require(self, holds, violation, *details):
        if not holds:
            rule = f"{self.guarantee}: {violation}"
            self.run.violations.setdefault(rule, ", ".join(map(str, details)))
            self.run.log("VIOLATED", rule, *details)

    @staticmethod
    def exempt(extent, condition, page="reference/guarantees.md"):
        """Return `extent`, which says whether or how far the words `condition` in the manual weaken the guarantee now.

        test_exemptions.py looks the words up, and rejects exceptions that bypass this method.
        """
        return extent

    def is_stopped(self):
        return self.exempt(self.run.is_stopped, "A stopped stack stores commits, but runs nothing")

    def awaits_data(self):
        return self.exempt(self.run.awaits_data(), "A service never starts on empty or older data in place of its own")

    def has_never_worked(self):
        """Return True if the first deployment on a rebuilt cluster didn't get the time to work."""
        return self.exempt(
            any(one.name.startswith("rebuild") and later.delay for one, later in pairwise(self.run.steps)),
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

    def redefined(self, service, before, after):
        """Observe a change of a service's definition, which is None while the service doesn't exist."""

    def routes_changed(self): ...

    def started(self, process): ...

    def exited(self, process): ...

    def paused(self, process): ...

    def resumed(self, process): ...

    async def command_ended(self, command): ...

    async def settled(self): ...
