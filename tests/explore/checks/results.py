"""Guarantee 1: every deployment ends, and every output reports the same result."""

from stackd.api.control.releases import RELEASES, ReleasesRequest
from stackd.api.control.sources import SOURCES
from stackd.api.rpc.method import Empty
from tests.explore.checks.check import Check
from tests.explore.journal import RECOVERED
from tests.explore.shapes import STACK, STAGING

EXIT_CODES = {"converged": 0, "failed": 5, "rolled_back": 6, "superseded": 7}
"""The exit codes that docs/reference/commands.md promises."""


def _reverts(later, ours):
    """Return True if `later` is the automatic revert of the revision `ours`."""
    if later.back_from != ours.commit or not later.principal.startswith("system"):
        return False
    if ours.back_from:  # the rollback of a stack keeps the label of a commit, whose other stacks may still be reverted
        return bool(set(ours.changed) & set(later.changed))
    return True


class Results(Check):
    guarantee = 1

    def __init__(self, run):
        super().__init__(run)
        self._overtaken = []
        """The commands whose commit was replaced in part. Its revision ends when its other services have."""

    async def command_ended(self, command):
        if "--commit" in command.arguments and command.exit_code in (EXIT_CODES["rolled_back"], EXIT_CODES["superseded"]):
            self._overtaken.append(command)
        else:
            await self._compare_with_history(command)

    async def _compare_with_history(self, command):
        history = await self.run.history("") if command.revision else ()
        for place, ours in enumerate(history):
            if ours.id == command.revision:
                deciding = self._deciding_part(command, ours, history[:place])
                self._check_exit_code(command, deciding, history[: history.index(deciding)])

    def _deciding_part(self, command, ours, later):
        """Return the deployment that decides a commit's result. That may be the one which has waited for a build."""
        may_follow = command.commit and ours.left and ours.result in ("converged", "rolling")
        if self.exempt(self.shape.is_built and may_follow, "successful only if all its stacks' deployments succeed"):
            rest = (row for row in reversed(later) if (row.source, row.commit) == (ours.source, ours.commit))
            return next((row for row in rest if not row.back_from and row.result != "converged"), ours)
        return ours

    def _check_exit_code(self, command, ours, later):
        is_reverted = any(_reverts(one, ours) for one in later)
        expected = EXIT_CODES.get("rolled_back" if is_reverted else ours.result)
        if ours.ending.state == "paused":
            expected = EXIT_CODES["failed"]
        is_down = command.exit_code == 5 and "may be down:" in " ".join(command.output.split())
        if self.exempt(is_down and expected == 6, "a service that it has changed may be down", "reference/commands.md"):
            return
        if self.exempt(
            ours.rolled_back_by and command.exit_code == 6, "the commit's exit code is 6", "specification/releases.md"
        ):
            return
        if self.exempt(
            self.has_met_outage(command), "The commit stays failed until a retry succeeds", "specification/builds.md"
        ):
            return
        is_unbuildable = ours.left and command.commit and self.run.commits[command.commit].build.kind == "unbuildable"
        if self.exempt(
            is_unbuildable and command.exit_code == 5, "The build fails. | The commit has failed", "specification/builds.md"
        ):
            return
        is_carried = ours.result == "superseded" and "--commit" in command.arguments and command.exit_code == 0
        if self.exempt(is_carried, "a descendant with all its changes has converged", "reference/commands.md"):
            return  # `Verdicts` checks that it has
        self.require(command.exit_code == expected, f"exit code {command.exit_code} for the result {ours.result}", command)

    def _is_any_stopped(self):
        return self.is_stopped() or self.is_worker_stopped()

    def _may_wait(self):
        if self.awaits_member():
            return True
        lacks_member = self.shape.members and len(self.run.serving()) < self.shape.replicas
        if self.exempt(
            lacks_member and self.run.has_done("move-member", until=RECOVERED),
            "A move gives up after 15 minutes",
            "operations/high-availability.md",
        ):
            return True
        return self.exempt(self.run.is_paused or self.run.awaits_data(), "can wait without limit for a person's decision")

    async def settled(self):
        while self._overtaken:
            await self._compare_with_history(self._overtaken.pop())
        run, history = self.run, await self.run.history("")
        if not self._may_wait():
            self.require(self._is_any_stopped() or all(one.result != "rolling" for one in history), "a deployment never ends")
            waiting = [one for one in run.commands if one.exit_code is None]
            self.require(not waiting, "a command never ends", *waiting)
        for source in (await self.world.call(SOURCES, Empty())).items:
            latest = next(one for one in history if one.source == source.name)
            self.require(source.state == latest.result, "status and history disagree", source.state, latest.result)
            if latest.result == "rolling":
                self.require(source.progress == latest.ending.state, "status and history disagree", source.progress)
        served = {one.build for one in self.world.processes() if one.role == "web" and one.healthy_at <= self.world.now()}
        # The rollback of a stack leaves its source at the same commit. The stack's own history says what it has restored.
        releases = (
            (await self.world.call(RELEASES, ReleasesRequest(stack=STACK))).items
            if any(one.back_from for one in history)
            else ()
        )
        restored = {one.id: one for one in releases if one.restores}
        for one in history:
            is_about_app = not self.shape.has_partner or STACK in one.changed
            if one.result == "converged" and is_about_app and (one.back_from or not one.source) and one.source != STAGING:
                release = run.release_of(restored.get(one.id, one))
                self.require(
                    self.seems_to_work(release) and release.build in served, "a release converged without working", release
                )
        if not self.shape.is_applied:
            await self._check_commits()

    async def _check_commits(self):
        """Check that `sync --commit` would end for each commit."""
        run = self.run
        for commit, state in (await run.commit_results()).items():
            release = run.commits[commit]
            self.require(
                state != "rolling" or self._may_wait() or self._is_any_stopped(), "a commit never gets a result", release
            )
