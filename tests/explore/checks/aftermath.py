"""Guarantee 1: after a failure was reported, no service changes what it runs unless the report has named it."""

import re
from collections import defaultdict

from tests.explore.checks.check import Check
from tests.explore.shapes import STAGING

_UNFINISHED = re.compile(r"(?:may yet change|still being updated|returning to the previous version): ([^;]*)")


class Aftermath(Check):
    guarantee = 1

    def __init__(self, run):
        super().__init__(run)
        self._command = None
        """The command that has reported the newest deployment's failure, if no step has followed it."""
        self._step_began_at = 0
        self._builds = {}
        self._serving = {}

    def step_began(self, step):
        self._command = None
        self._step_began_at = self.world.now()

    def committed(self, release):
        """Judge the report up to here, if a long step commits after it."""
        if self._command is not None:
            self._compare_with_report()
        self._command = None

    async def command_ended(self, command):
        is_newest = command is self.run.commands[-1] and command.commit == self.run.newest_commit
        if is_newest and self._reports_failure(command) and command.ended_at >= self._step_began_at:
            self._command = command
            self._builds = self._builds_at(command.ended_at)
            self._serving = self._serving_at(command.ended_at)

    def _reports_failure(self, command):
        return command.revision and command.exit_code in (5, 6) and not self.has_met_outage(command)

    async def settled(self):
        if self._command is not None:
            self._compare_with_report()

    def _compare_with_report(self):
        report = " ".join(self._command.output.rpartition("error[")[2].split())
        named = set(re.findall(r"[\w-]+", " ".join(_UNFINISHED.findall(report))))
        for process in self.world.processes():
            service = _service_of(process)
            if process.started_at > self._command.ended_at and self._is_watched(process) and service not in named:
                self.require(process.build in self._builds[service], "a version starts after the result", process, report)
        serving = self._serving_at(self.world.now())
        for service, builds in self._serving.items():
            is_replaced = serving[service] and not builds <= serving[service]
            self.require(service in named or not is_replaced, "a version stops after the result", service, report)

    def _is_watched(self, process):
        """Return True for the services that the commit has changed in the command's environment, except for scheduled jobs."""
        suffix = f"-{STAGING}" if STAGING in self._command.arguments else ""
        stacks = [stack + suffix for stack in self.run.pushes[self._command.commit].stacks]
        return process.role != "cron" and process.stack in stacks

    def _builds_at(self, time):
        """Return, by service, the builds that ran at a time, and those that each replica had last run or served."""
        builds = defaultdict(set)
        last = {}
        for process in self.world.processes():
            if process.started_at <= time:
                last[process.slot, process.healthy_at <= time] = process
            if process.started_at <= time < process.ended_at:
                builds[_service_of(process)].add(process.build)
        for process in last.values():
            builds[_service_of(process)].add(process.build)
        return builds

    def _serving_at(self, time):
        builds = defaultdict(set)
        for process in filter(self._is_watched, self.world.processes()):
            is_serving = process.build.is_good and process.healthy_at <= time < process.ended_at
            if is_serving and not self._is_left_on_disconnected_node(process):
                builds[_service_of(process)].add(process.build)
        return builds

    def _is_left_on_disconnected_node(self, process):
        """Return True if a process has been replaced, and only runs because its node can't be told to stop it."""
        successors = [one for one in self.world.processes() if one.slot == process.slot and one.started_at > process.started_at]
        is_replaced = any(one.ended_at > self.world.now() for one in successors)
        return self.exempt(
            is_replaced and self.world.is_cut_off(process.node),
            "time the node returns, stackd stops the outdated task",
            "specification/nodes.md",
        )


def _service_of(process):
    return f"{process.stack}_{process.role}"
