"""Guarantee 11 for an application: a request passes the route, the virtual IP of web and that of the database.

A hop works if each process that may get a new connection listens. Otherwise the connection must wait, and not for too long.
"""

from stackd.engine.state.routes.request_limits import WAIT_SECONDS
from tests.explore.checks.check import PLANNED_WORK, Check
from tests.explore.world import KILLED, STOPPED

TIERS = ("proxy", "web", "db")


class Applications(Check):
    guarantee = 11

    def __init__(self, run):
        super().__init__(run)
        self._is_covered = False
        """True from when all tiers have settled on good builds, until something happens that may cost requests."""
        self._waiting_since = {}

    @staticmethod
    def applies_to(shape):
        return shape.has_proxy

    def step_began(self, step):
        if self.exempt(step.name == "stop", "A service that is stopped, or keeps crashing, answers 503"):
            self._is_covered = False

    def node_left(self, node):
        is_used = any(process.node == node for tier in TIERS for process in self.run.running(tier))
        if self.exempt(is_used and not self.run.is_doing(*PLANNED_WORK), "or loses its node, its requests in progress fail"):
            self._is_covered = False

    def started(self, process):
        if process.role in ("worker", "db"):
            self.require(self.run.running(process.role) == [process], "a worker or a database runs twice", process)

    def exited(self, process):
        if self.exempt(process.exit_code == KILLED, "both new and open connections can fail"):
            self._is_covered = False
        if self._is_covered and process.exit_code == STOPPED and process.role in TIERS:
            backends, _ = self._hop(process.role)
            is_used = any(backend is process for backend in backends)
            self.require(not is_used, "a tier is stopped while it gets new connections", process)

    def routes_changed(self):
        now = self.world.now()
        for tier in TIERS if self._is_covered else ():
            backends, waits = self._hop(tier)
            silent = [process for process in backends if process.healthy_at > now or process.exit_code is not None]
            if tier == "web":
                builds = {(process.slot, process.build) for process in backends}
                self.require(len(builds) == len(dict(builds)), "a tier's replica serves two versions", *backends)
            since = self._waiting_since.pop(tier, now)
            self.require(now - since < WAIT_SECONDS, "connections to a tier wait for too long", tier)
            if silent or not backends:
                self.require(waits, "connections to a tier are refused", tier, *silent)
                self._waiting_since[tier] = since

    def _hop(self, tier):
        if tier == "proxy":
            return [process for process, _ in self.world.backends().values()], self.world.holds_requests()
        return self.world.virtual_ip(tier)

    async def settled(self):
        self.routes_changed()
        self._waiting_since.clear()
        has_only_good_builds = all(process.build.is_good for process in self.run.running("web"))
        self._is_covered = has_only_good_builds and all(map(self.run.serving, TIERS))
