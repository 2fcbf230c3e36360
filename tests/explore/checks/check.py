"""The events that a check can observe."""

STOPPED, KILLED = 143, 137
"""The exit codes of a process that stackd has stopped, and of one that was killed or lost with its node."""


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

    def step_began(self, step): ...

    def committed(self, release): ...

    def approved(self, release): ...

    def rolling_back(self, release):
        """Observe the target that `stackd rollback` has chosen."""

    def previewed(self, services):
        """Observe the names of the services that the next command says it will change."""

    def node_left(self, node): ...

    def redefined(self, service, before, after):
        """Observe a change of a service's definition, which is None while the service doesn't exist."""

    def routes_changed(self): ...

    def started(self, process): ...

    def exited(self, process): ...

    async def command_ended(self, command): ...

    async def settled(self): ...
