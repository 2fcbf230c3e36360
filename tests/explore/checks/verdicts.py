"""Guarantee 1 for commits: exit codes, `history`, commit statuses and the dashboard say what the programs have done."""

from itertools import takewhile

from tests.explore.checks.check import Check
from tests.explore.checks.results import EXIT_CODES
from tests.explore.journal import RECOVERED
from tests.explore.shapes import STACK, STAGING

NOTICE_SECONDS = 17
"""Three heartbeats, with their jitter."""


class Verdicts(Check):
    guarantee = 1

    def __init__(self, run):
        super().__init__(run)
        self._last_job = None
        """The command that has waited for the newest commit, if no step has followed it."""
        self._step_began_at = 0
        self._unnoticed_until = {}
        """The time until which each program that was lost with its node counts as running, by slot, build and node."""

    def node_left(self, node):
        if self.exempt(self.run.is_doing("lose-node"), "count as running until the node has missed three heartbeats"):
            for process in self.world.processes():
                if process.node == node and process.exit_code is None:
                    self._unnoticed_until[process.slot, process.build, node] = self.world.now() + NOTICE_SECONDS

    def step_began(self, step):
        self._last_job = None
        self._step_began_at = self.world.now()

    def approved(self, release):
        self._last_job = None

    async def command_ended(self, command):
        if command.commit and command.exit_code == 0:
            commits = [command.commit]
            if self.exempt(
                "sync" in command.arguments and "--commit" not in command.arguments,
                "instead of the newest one",
                "reference/cli.md",
            ):
                commits += [commit for commit, push in self.run.pushes.items() if push.at > command.started_at]
            has_run = any(self._has_run(commit, _suffix(command)) for commit in commits)
            self.require(has_run, "false success in the exit code", command)
        if command.commit and command.started_at >= self._step_began_at:
            self._last_job = command

    async def settled(self):
        if self._last_job:
            self._check_last_job(self._last_job)
        if not self.shape.is_applied:
            await self._check_commits()

    def _check_last_job(self, command):
        suffix = _suffix(command)
        if command.exit_code == 0:
            self._check_in_effect("the exit code", suffix)
        elif command.exit_code == EXIT_CODES["rolled_back"]:
            self.require(not self._works(suffix) or self._is_rejected(), "a release that runs is called rolled back", command)
        elif self._works(suffix) and not (self._may_have_recovered() or self.has_met_outage(command)):
            self.require(False, "false failure in the exit code", command, command.exit_code, command.output[-300:])

    def _is_rejected(self):
        """Return True if a person has rolled back a stack that the newest commit is judged by, or has brought back."""
        commit = self.run.newest_commit
        stacks = set(self._judged_stacks(commit))
        for process in self.world.processes():
            is_later = self.run.pushes[commit].at <= process.healthy_at <= self.world.now()
            if is_later and process.build == self.run.release.build_of(process.stack):
                stacks.add(process.stack)
        return self.exempt(
            stacks & self.run.rejected.keys(), "was rolled back, even after it had converged", "reference/commands.md"
        )

    def _may_have_recovered(self):
        was_broken = self.exempt(
            self.run.has_done("outage", "partition", "unlucky", until=RECOVERED),
            "changes from failed to converged if its services recover",
        )
        return was_broken or self.is_gated() or self.is_worker_stopped()

    async def _check_commits(self):
        newest = self.run.newest_commit
        present = {"`sync --commit`": await self.run.commit_results(), "the commit status": self.world.commit_statuses()}
        rows = (await self.run.dashboard()).get("revisions", ())
        shown = {row["id"]: row["result"] for row in rows}
        deployments = []
        for row in reversed(await self.run.history()):
            if self._is_part(row):
                self._check_part(row, {"history": row.result, "the dashboard": shown.get(row.id)})
            elif not (row.back_from or row.left):
                deployments.append(row)
        past = {
            "history": {row.commit: row.result for row in deployments},
            "the dashboard": {row.commit: shown[row.id] for row in deployments if row.id in shown},
        }
        for surface, results in (present | past).items():
            for commit, result in results.items():
                if result == "converged":
                    self.require(self._has_run(commit), f"false success in {surface}", self.run.commits[commit])
            is_shared = surface in past and self._carries_failure(results)
            if newest in results and self._works() and not (self._may_wait() or self._is_rejected() or is_shared):
                self.require(results[newest] == "converged", f"false failure in {surface}", results[newest])
        for surface, results in present.items():
            if results.get(newest) == "converged":
                self._check_in_effect(surface)

    def _is_part(self, row):
        """Return True for one of the two deployments of a push that changed a stack with a build, and one without."""
        push = self.run.pushes.get(row.commit)
        is_split = push is not None and push.late and set(push.stacks) - set(push.late)
        return self.exempt(is_split and row.changed and not row.back_from, "is deployed separately, with its own result")

    def _check_part(self, row, results):
        since = self.run.pushes[row.commit].at
        release = self.run.commits[row.commit]
        for surface, result in results.items():
            if result == "converged":
                has_run = all(self._has_served(release, stack, since, "") for stack in row.changed)
                self.require(has_run, f"false success in {surface}", release)
            elif row.commit == self.run.newest_commit and not (self._may_wait() or self._is_rejected()):
                works = all(self.witness.works_as(release, stack) for stack in row.changed)
                self.require(result is None or not works, f"false failure in {surface}", result)

    def _carries_failure(self, deployed):
        """Return True if the newest deployment has brought another stack's bad commit, which had none of its own."""
        earlier = list(self.run.pushes)[:-1]
        waited = takewhile(lambda commit: commit not in deployed, reversed(earlier))
        stacks = {stack for commit in waited for stack in self.run.pushes[commit].stacks}
        is_bad = not all(self.run.release.part(stack).is_good for stack in stacks)
        return self.exempt(is_bad, "for the same approval, become one entry in `history`")

    def _may_wait(self):
        return self.is_gated() or self.is_stopped() or self.is_worker_stopped() or self.awaits_data() or self.is_interrupted()

    def _judged_stacks(self, commit):
        push = self.run.pushes[commit]
        are_independent = self.exempt(
            self.shape.has_partner and not push.is_group,
            "is judged only by the stacks that have `all`",
            "reference/source-settings.md",
        )
        return push.stacks or push.overlays or (push.retried if are_independent else self.shape.stacks)

    def _works(self, suffix=""):
        stacks = self._judged_stacks(self.run.newest_commit)
        return all(self.witness.works_as(self.run.release, stack, suffix) for stack in stacks)

    def _has_run(self, commit, suffix=""):
        """Return True if each replica that a commit asks for has served since it was pushed."""
        push = self.run.pushes[commit]
        if self.exempt(push.met_stop and not push.stacks, "a commit changes only other services", "specification/releases.md"):
            return True
        for stack in self._judged_stacks(commit):
            if self.exempt(
                push.met_drift and not push.stacks, "but not the stacks with a manual change", "reference/commands.md"
            ):
                continue
            if not any(self._has_served(release, stack, push.at, suffix) for release in self._carriers(commit)):
                return False
        return True

    def _carriers(self, commit):
        """Return a commit's release, and the later ones that still have all its changes."""
        releases = list(self.run.commits.values())
        place = list(self.run.commits).index(commit)
        own = releases[place]
        changed = own._fields
        if place:
            changed = [field for field in changed if getattr(own, field) != getattr(releases[place - 1], field)]
        return [later for later in releases[place:] if all(getattr(later, field) == getattr(own, field) for field in changed)]

    def _has_served(self, release, stack, since, suffix):
        unserved = self.witness.unserved(release, stack, since, suffix, self._unnoticed_until)
        return self.seems_to_work(release.part(stack)) and not unserved

    def _check_in_effect(self, surface, suffix=""):
        """Require that nothing runs in place of the newest commit."""
        for stack in self._judged_stacks(self.run.newest_commit):
            if not (stack == STACK and self.has_drift()):
                strangers = self.witness.strangers(self.run.release, stack, suffix)
                self.require(not strangers, f"success in {surface} while another version runs", *strangers)


def _suffix(command):
    return f"-{STAGING}" if STAGING in command.arguments else ""
