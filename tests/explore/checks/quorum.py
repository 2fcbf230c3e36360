"""Guarantee 12: stackd stops or pauses a serving member only while all others serve, and each member stays on its own data."""

import math

from tests.explore.checks.check import KILLED, STOPPED, Check

NOTICE_SECONDS = 1
"""Enough for a node's report, and for the end of a stop that had already begun."""


class Quorum(Check):
    guarantee = 12

    def __init__(self, run):
        super().__init__(run)
        self._homes = {}
        self._failed_at = -math.inf

    @staticmethod
    def applies_to(shape):
        return bool(shape.members)

    def started(self, process):
        is_home = self._homes.setdefault(process.slot, process.node) == process.node
        self.require(is_home or process.slot in self.world.may_move, "a member leaves its data", process)

    def exited(self, process):
        if process.exit_code == KILLED:
            self._failed_at = self.world.now()
        elif process.exit_code == STOPPED:
            self._check_others(process, "a member stops while another is missing")

    def paused(self, process):
        self._check_others(process, "a member is paused while another is missing")

    def _check_others(self, process, violation):
        if process.healthy_at <= self.world.now():
            is_unknown = self.exempt(self.world.now() - self._failed_at < NOTICE_SECONDS, "once the managers know of it")
            others = [one for one in self.run.serving() if one is not process]
            self.require(len(others) >= self.shape.replicas - self.shape.parallelism - is_unknown, violation, process)
