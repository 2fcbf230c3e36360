"""Guarantee 1 for endings: once a reader is told that a failed deployment is over, no revert follows, and all readers agree."""

from tests.explore.checks.check import Check
from tests.explore.checks.results import EXIT_CODES


class Endings(Check):
    guarantee = 1

    def __init__(self, run):
        super().__init__(run)
        self._step_began_at = 0
        self._last_failure = None
        """The command of the last step, if it has reported a failure without a revert."""

    def step_began(self, step):
        self._step_began_at = self.world.now()
        self._last_failure = None

    async def command_ended(self, command):
        if command.revision and command.exit_code == EXIT_CODES["failed"] and command.started_at >= self._step_began_at:
            self._last_failure = command

    async def settled(self):
        history = await self.run.history("")
        shown = {row["id"]: row["ending"] for row in (await self.run.dashboard()).get("revisions", ())}
        reverted = {row.back_from for row in history if row.principal.startswith("system")}
        for row in history:
            ending = row.ending
            self.require(ending.decision != "due", "the decision about a revert never comes", row.commit)
            self.require(not ending.revert or row.commit in reverted, "an ending names a revert that didn't happen", row.commit)
            is_undone = bool(row.rolled_back_by) or row.result == "rolled_back"
            self.require((ending.state == "rolled_back") == is_undone, "the ending contradicts the result", row.commit)
            if row.id in shown:
                on_dashboard = shown[row.id]["state"], shown[row.id]["revert"]
                self.require(on_dashboard == (ending.state, ending.revert), "the dashboard has another ending", on_dashboard)
            command = self._last_failure
            if command is not None and command.revision == row.id and "may yet change" not in " ".join(command.output.split()):
                self.require(not ending.revert, "a command has missed a revert", command)


def check_against_processes(run, commands):
    """Require exit code 6, and no sooner than the old version serves, exactly if that has come back after the bad one."""
    bad = [process for process in run.world.processes() if process.build == run.release.build and process.role == "web"]
    serving = [process for process in run.serving() if process.build != run.release.build]
    is_back = len(serving) == run.shape.replicas and all(process.exit_code is not None for process in bad)
    assert bad
    for command in commands:
        assert command.exit_code == (6 if is_back else 5), (str(command), command.output)
        if is_back:
            assert command.ended_at >= max(process.healthy_at for process in serving), str(command)
    return max(process.healthy_at for process in serving) if is_back else 0
