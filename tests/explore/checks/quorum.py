"""Guarantee 12: stackd stops a serving member only while all others serve, and each member stays on its own data."""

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
        elif process.exit_code == STOPPED and process.healthy_at <= self.world.now():
            is_unknown = self.exempt(self.world.now() - self._failed_at < NOTICE_SECONDS, "once the managers know of it")
            needed = self.shape.replicas - self.shape.parallelism - is_unknown - self._ignored_by_backups()
            self.require(len(self.run.serving()) >= needed, "a member stops while another is missing", process)

    def _ignored_by_backups(self):
        is_backing_up = any("backup" in one.arguments and one.exit_code is None for one in self.run.commands)
        is_broken = not all(one.is_good for one in self.run.commits.values())
        return self.exempt(is_backing_up * (len(self.run.lost) + is_broken), "Backups go on while a member is lost or broken")
