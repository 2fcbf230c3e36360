"""Guarantee 1 for the present: what `status` and the dashboard say about a stack is what its programs do."""

import msgspec

from stackd.api.control.applications import APPLICATIONS
from stackd.api.rpc.method import Empty
from tests.explore.checks.check import Check
from tests.explore.shapes import NEIGHBOUR

RELEASE_PROBLEMS = ("failing", "given-up", "paused", "rolled-back", "by-hand", "port", "source")
"""The kinds of problem that say that a release doesn't run or work."""

FAILED_STATES = ("down", "deploy_failed", "failing")


def _is_alarm(problem):
    return problem["level"] == "act" and problem["kind"] in RELEASE_PROBLEMS


class Health(Check):
    guarantee = 1

    def __init__(self, run):
        super().__init__(run)
        self._was_working = False
        self._steps = 0
        self._commits = 0

    def step_began(self, step):
        self._steps += 1

    def committed(self, release):
        self._commits += 1

    async def settled(self):
        found = msgspec.to_builtins(await self.world.call(APPLICATIONS, Empty()))
        deployed = {stack["name"] for stack in found["status"]["stacks"]}
        status = found["status"] | {"stacks": [stack for stack in found["applications"] if stack["name"] in deployed]}
        for surface, shown in (("status", status), ("the dashboard", await self.run.dashboard())):
            stacks = {stack["name"]: stack for stack in shown.get("stacks", ())}
            for name in self.shape.stacks:
                if self.witness.works_as(self.run.release, name):
                    self._check_no_alarm(surface, stacks[name], shown.get("problems", ()))
                elif name in stacks and stacks[name]["health"] == "healthy":
                    self._check_healthy(surface, stacks[name])
            if self._was_working and self._steps == self._commits == 1:
                self._check_one_problem(surface, shown.get("problems", ()))
        self._was_working = all(self.witness.works_as(self.run.release, name) for name in self.shape.stacks)
        self._steps = 0
        self._commits = 0

    def _check_one_problem(self, surface, problems):
        """Require that one commit to working stacks has made at most one problem for people."""
        causes = [problem["what"] for problem in problems if _is_alarm(problem) and not problem.get("is_consequence")]
        broken = sum(not self.run.release.part(name).is_good for name in self.shape.stacks)
        self.require(len(causes) <= max(broken, 1), f"one failure is several problems in {surface}", *causes)

    def _check_no_alarm(self, surface, stack, problems):
        if self.awaits_data() or self.is_stopped() or self.is_worker_stopped() or self.is_interrupted():
            return
        name = stack["name"]
        if self.exempt(self._is_broken(self.run.admitted, name) and self.is_gated(name), "its approval or deployment window"):
            return  # the old tasks match the fix, but the update to the deployed commit has really failed
        # Without a source, a rollback says what is wanted. It also redefines the jobs, which no process shows.
        is_replaced = name in self.run.rejected and (
            self.shape.is_applied or self.shape.has_migration or self.shape.has_schedule
        )
        is_synced = stack["sync"] == "synced" or is_replaced or self.is_gated(name)
        is_calm = stack["health"] == "healthy" and stack["converged"] and is_synced
        self.require(is_calm, f"false alarm in {surface}", name, stack["health"], stack["sync"], stack["message"])
        self.require(stack["state"] not in FAILED_STATES, f"false state in {surface}", name, stack["state"])
        for problem in problems:
            if _is_alarm(problem) and problem.get("stack") == stack["name"]:
                self.require(False, f"false problem in {surface}", problem["what"], problem.get("why"))

    def _is_broken(self, commit, stack):
        release = self.run.commits.get(commit)
        return release is not None and not release.part(stack).is_good

    def _check_healthy(self, surface, stack):
        if self.is_stopped():
            return
        name = stack["name"]
        running = self.witness.running(name)
        broken = [process for process in running if process.healthy_at > self.world.now()]
        has_site = any(process.role in ("web", NEIGHBOUR) for process in running)
        is_in_doubt = any(self.crashes_late(process.build) for process in self.world.processes()[-1:])
        self.require((has_site and not broken) or is_in_doubt, f"falsely healthy in {surface}", name, *broken)
        if stack["sync"] == "synced" and not self.shape.is_applied:
            strangers = self.witness.strangers(self.run.release, name)
            self.require(not strangers, f"falsely synced in {surface}", *strangers)
