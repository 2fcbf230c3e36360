"""Guarantee 12: stackd stops or pauses a serving member only while all others serve, and each member stays on its own data."""

import math

from tests.explore.checks.check import Check
from tests.explore.world import KILLED, STOPPED

NOTICE_SECONDS = 1
"""Enough for a node's report, and for the end of a stop that had already begun."""

PAUSE_SECONDS_MAX = 60


class Quorum(Check):
    guarantee = 12

    def __init__(self, run):
        super().__init__(run)
        self._homes = {}
        self._failed_at = -math.inf
        self._killed_slots = set()
        self._paused_at = {}

    @staticmethod
    def applies_to(shape):
        return bool(shape.members)

    def started(self, process):
        is_home = self._homes.setdefault(process.slot, process.node) == process.node
        self.require(is_home or process.slot in self.world.may_move, "a member leaves its data", process)

    def exited(self, process):
        self._paused_at.pop(process.slot, None)
        if process.exit_code == KILLED:
            self._failed_at = self.world.now()
            self._killed_slots.add(process.slot)
        elif process.exit_code == STOPPED:
            is_unknown = self.exempt(self.world.now() - self._failed_at < NOTICE_SECONDS, "only after the managers know of it")
            self._check_others(process, is_unknown, "a member stops while another is missing")

    def paused(self, process):
        killed = self._killed_slots - {member.slot for member in self.run.serving()}
        builds = {member.slot: member.build for member in self.world.processes()}
        is_broken = not all(build.is_good for build in (*builds.values(), self.run.release.build))
        excused = self.exempt(len(killed) + is_broken, "Backups go on while a database replica is lost or broken")
        self._check_others(process, excused, "a member is paused while another is missing")
        self._paused_at[process.slot] = self.world.now()

    def recovered(self):
        self._killed_slots.clear()

    def resumed(self, process):
        self._check_pauses()
        self._paused_at.pop(process.slot, None)

    async def settled(self):
        self._check_pauses()

    def _check_others(self, process, excused, violation):
        if process.healthy_at <= self.world.now():
            others = [member for member in self.run.serving() if member is not process and member.slot not in self._paused_at]
            self.require(len(others) >= self.shape.replicas - self.shape.parallelism - excused, violation, process)

    def _check_pauses(self):
        for slot, since in self._paused_at.items():
            self.require(self.world.now() - since <= PAUSE_SECONDS_MAX, "a member stays paused", slot)
