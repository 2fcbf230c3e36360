"""Guarantee 2: failed releases cost at most `parallelism` serving replicas in all, and none with start-first or a canary."""

import math
from collections import Counter

from tests.explore.checks.check import Check
from tests.explore.journal import RECOVERED, SETTLED
from tests.explore.shapes import STACK, WEB
from tests.explore.world import CRASHED, KILLED, REPORT_SECONDS, STOPPED

STOP_SECONDS = 2
"""Enough for a stop that has been decided: the drain time, and the exit."""

SHORT_RUN_SECONDS = 60
"""A build hasn't worked if each of its replicas has crashed twice, and none has ever run for this long."""


class Availability(Check):
    guarantee = 2

    def __init__(self, run):
        super().__init__(run)
        self._replicas = self.shape.replicas
        """The lowest number of replicas that was asked for since the cluster last recovered."""
        self._taken = 0
        """The replicas that went with a node or were killed, and may not have been replaced yet."""
        self._evicted = []
        self._has_started_bad_build = False
        """Whether `stackd start` has started a bad build that a good one has yet to replace."""
        self._has_bad_release = False
        self._has_replaced_crash_loop = False
        """Whether a release has followed a good build that an outage had kept from ever working."""

    def recovered(self):
        self._replicas = self.run.release.replicas
        self._evicted.clear()
        self._has_bad_release = False
        self._has_replaced_crash_loop = False

    def redefined(self, service, before, after):
        if service == WEB and before and after:
            self._has_bad_release |= not after.build.is_good
            if before.build.is_good and not after.build.is_good:
                self._has_replaced_crash_loop |= self._has_only_crashed(before.build)
            if after.replicas < before.replicas and after.replicas in (past.replicas for past in self.run.commits.values()):
                self._replicas = min(self._replicas, after.replicas)  # a rollback has undone a scale-up

    def started(self, process):
        is_at_once = self.exempt(self.run.is_doing("start"), "may start all replicas of a stopped service at once")
        if is_at_once and process.role == "web" and not process.build.is_good:
            self._has_started_bad_build = True

    def committed(self, release):
        self._replicas = min(self._replicas, release.replicas)
        self._has_bad_release |= not release.is_good
        if sum(one.build.is_good for one in self.run.serving()) >= self._replicas:
            self._has_started_bad_build = False

    def node_left(self, node):
        if self._stops_first() or not self.exempt(self.run.is_doing("drain", "drain-each"), "is stopped by a drain"):
            self._evicted += [one for one in self.run.running("web") if one.node == node]

    def _stops_first(self):
        shape = self.shape
        return shape.order == "stop-first" or self.exempt(shape.fills_node or shape.has_data, "only if the nodes have capacity")

    def _has_only_crashed(self, build):
        processes = [one for one in self.world.processes() if (one.stack, one.role, one.build) == (STACK, "web", build)]
        if any(min(one.ended_at, self.world.now()) - one.started_at >= SHORT_RUN_SECONDS for one in processes):
            return False
        crashes = Counter(one.slot for one in processes if one.exit_code not in (None, STOPPED))
        return bool(processes) and all(crashes[one.slot] >= 2 for one in processes)

    def _has_failed(self):
        if self.exempt(self.run.has_done("unlucky", until=RECOVERED), "one of its new tasks is killed"):
            return True
        return self._has_bad_release

    def _allowance(self, is_chosen=False):
        """Return how many replicas the releases so far may cost. Known crashes excuse no stop that `is_chosen`."""
        shape, batch = self.shape, self.shape.parallelism or math.inf
        if self.exempt(shape.failure_action == "continue" and self._has_failed(), "`failure_action: continue`"):
            return math.inf
        if self.exempt(self._has_replaced_crash_loop, "The old version has never", "specification/semantics.md"):
            return math.inf  # no replica served, and each gets the newest version when it crashes again
        lost = self.exempt(self._lost_to_late_crashes(), "every replica that it reaches is lost")
        if is_chosen:
            decided_at = self.world.now() - STOP_SECONDS
            lost = [process for process in lost if process.exit_code == CRASHED and process.ended_at >= decided_at]
        if lost and shape.delay and not self._has_started_bad_build:
            return batch
        return len(lost) + (batch if self._stops_first() else 0)

    def _is_chosen(self, process):
        """Return True if stackd has stopped a process ahead of its successor, knowing that it served."""
        known_at = process.healthy_at + (REPORT_SECONDS if self.shape.on_docker else 1)
        return process.exit_code == STOPPED and self._stops_first() and known_at <= self.world.now()

    def _lost_to_late_crashes(self):
        """Return the last process that has served in each replica, if it has ended and its build crashes after `monitor`."""
        served = [
            process
            for process in self.world.processes()
            if (process.stack, process.role) == (STACK, "web") and process.healthy_at <= self.world.now()
        ]
        last = {
            process.slot: process
            for process in sorted(served, key=lambda process: (process.ended_at, process.build.is_good))
            if process.build.outlasts_monitor
        }
        return [process for process in last.values() if self.crashes_late(process.build) and process.exit_code is not None]

    def _serving(self):
        return sum(one.build.is_good or not self.shape.has_canary for one in self.run.serving())

    def exited(self, process):
        if (process.stack, process.role) == (STACK, "web") and process.healthy_at <= self.world.now():
            is_taken = process.exit_code == KILLED or process in self._evicted
            is_copied = self.exempt(self.run.has_done("back-up-members", until=SETTLED), "is stopped for a backup")
            if is_copied or self.is_stopped() or self.exempt(is_taken, "add to those that a release takes down"):
                self._taken += 1
            else:
                needed = self._replicas - self._allowance(self._is_chosen(process)) - self._taken
                self.require(self._serving() >= needed, "too many serving replicas are stopped", process)

    def routes_changed(self):
        for process, port in self.world.backends().values():
            self.require(port == process.build.port, "requests go to the wrong port", process, port)

    async def settled(self):
        if self.is_stopped() or (self.shape.has_rows and self.awaits_data()):
            return
        serving, placeable = self._serving(), self.exempt(self.run.placeable(self._replicas), "a replica has no node to run on")
        self._taken = min(self._taken, self._replicas - placeable)
        is_unfinished = self._has_failed() or self.exempt(self.run.is_paused, "if the update is paused or rolled back")
        needed = placeable - (self._allowance() if is_unfinished else 0)
        self.require(serving >= needed, "too few replicas serve in the end", serving)
        if self.shape.has_route:
            routed = [process for process, _ in self.world.backends().values()]
            # A bad build keeps restarting, so its newest task may not have been reported yet.
            reported_by = self.world.now() - REPORT_SECONDS
            due = [one for one in self.run.serving() if one.build.is_good or one.healthy_at <= reported_by]
            self.require(all(one in routed for one in due), "a serving replica gets no requests")
