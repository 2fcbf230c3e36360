"""Guarantee 2: failed releases cost at most `parallelism` serving replicas in all, and none with start-first or a canary."""

from tests.explore.checks.check import KILLED, Check
from tests.explore.shapes import STACK


class Availability(Check):
    guarantee = 2

    def __init__(self, run):
        super().__init__(run)
        self._allowance = int(self.shape.order == "stop-first")
        self._replicas = self.shape.replicas
        """The lowest number of replicas that any commit has asked for."""
        self._taken = 0
        """The replicas that went with a node or were killed, and may not have been replaced yet."""
        self._evicted = []
        self._is_unprotected = False
        """True after a start, when there are no old replicas to keep if the newest release fails."""

    def committed(self, release):
        self._replicas = min(self._replicas, release.replicas)

    def node_left(self, node):
        if self.shape.order == "stop-first":
            self._evicted += [one for one in self.run.running("web") if one.node == node]

    def _serving(self):
        return sum(one.build.is_good or not self.shape.has_canary for one in self.run.serving())

    def exited(self, process):
        if (process.stack, process.role) != (STACK, "web") or process.healthy_at > self.world.now():
            return
        if self.run.is_stopped or process.exit_code == KILLED or process in self._evicted:
            self._taken += 1
        else:
            needed = self._replicas - self._allowance - self._taken
            self.require(self._serving() >= needed, "too many serving replicas are stopped", process)

    def routes_changed(self):
        for process, port in self.world.backends().values():
            self.require(port == process.build.port, "requests go to the wrong port", process, port)

    def step_began(self, step):
        if step.name == "start":
            self._is_unprotected = True

    async def settled(self):
        if self.run.is_stopped:
            return
        if self._is_unprotected and not all(one.is_good for one in self.run.commits.values()):
            return
        self._is_unprotected = False
        serving, placeable = self._serving(), self.run.placeable(self._replicas)
        self._taken = min(self._taken, self._replicas - placeable)
        has_failed = self.run.is_paused or not all(one.is_good for one in self.run.commits.values())
        self.require(serving >= placeable - self._allowance * has_failed, "too few replicas serve in the end", serving)
        if self.shape.has_route:
            routed = [process for process, _ in self.world.backends().values()]
            self.require(all(one in routed for one in self.run.serving()), "a serving replica gets no requests")
