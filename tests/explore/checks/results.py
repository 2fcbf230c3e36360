"""Guarantee 1: every deployment ends, and every output reports the same result."""

from stackd.api.control.commits import COMMIT_RESULT, CommitResultRequest
from stackd.api.control.releases import RELEASES, ReleasesRequest
from stackd.api.control.sources import SOURCES
from stackd.api.rpc.method import Empty
from tests.explore.checks.check import Check
from tests.explore.shapes import SOURCE, STACK

EXIT_CODES = {"converged": 0, "failed": 5, "rolled_back": 6, "superseded": 7}
"""The exit codes that docs/reference/commands.md promises."""


class Results(Check):
    guarantee = 1

    async def command_ended(self, command):
        history = await self.run.history("") if command.revision else ()
        for place, ours in enumerate(history):
            if ours.id == command.revision:
                self._check_exit_code(command, ours, history[:place])

    def _check_exit_code(self, command, ours, later):
        is_reverted = any(one.back_from == ours.commit and one.principal.startswith("system") for one in later)
        expected = EXIT_CODES.get("rolled_back" if is_reverted else ours.result)
        if ours.result == "rolling" and self.exempt(
            self.run.has_done("pause", "stop"), "the command stops waiting and exits with 5"
        ):
            expected = EXIT_CODES["failed"]
        self.require(command.exit_code == expected, f"exit code {command.exit_code} for the result {ours.result}", command)

    def _may_wait(self):
        lacks_member = self.shape.members and len(self.run.serving()) < self.shape.replicas
        if self.exempt(lacks_member and self.run.has_done("move-member"), "A move gives up after 15 minutes"):
            return True
        return self.exempt(self.run.is_paused or self.run.awaits_data(), "A deployment can wait without limit for a person")

    async def settled(self):
        run, history = self.run, await self.run.history("")
        if not self._may_wait():
            self.require(self.is_stopped() or all(one.result != "rolling" for one in history), "a deployment never ends")
            waiting = [one for one in run.commands if one.exit_code is None]
            self.require(not waiting, "a command never ends", *waiting)
        for source in (await self.world.call(SOURCES, Empty())).items:
            latest = next(one for one in history if one.source == source.name)
            self.require(source.state == latest.result, "status and history disagree", source.state, latest.result)
        served = {one.build for one in self.world.processes() if one.role == "web" and one.healthy_at <= self.world.now()}
        # The rollback of a stack leaves its source at the same commit. The stack's own history says what it has restored.
        releases = (
            (await self.world.call(RELEASES, ReleasesRequest(stack=STACK))).items
            if any(one.back_from for one in history)
            else ()
        )
        restored = {one.id: one for one in releases if one.restores}
        for one in history:
            if one.result == "converged" and one.source in (SOURCE, "") and not one.left:
                release = run.release_of(restored.get(one.id, one))
                self.require(
                    self.seems_to_work(release) and release.build in served, "a release converged without working", release
                )
        if not self.shape.is_applied:
            await self._check_commits(served)

    async def _check_commits(self, served):
        """Check what `sync --commit` would report for each commit."""
        run = self.run
        for commit, release in run.commits.items():
            result = await self.world.call(COMMIT_RESULT, CommitResultRequest(source=SOURCE, commit=commit))
            if result.state == "converged":
                deployed = run.commits[result.included_in or commit]
                self.require(
                    self.seems_to_work(deployed) and deployed.build in served, "a commit succeeds without working", release
                )
            self.require(
                result.state != "rolling" or self._may_wait() or self.is_stopped(), "a commit never gets a result", release
            )
