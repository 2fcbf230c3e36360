"""The waiting commands report what has really run, if either the command line or the manager has 1.5, which has no endings."""

import asyncio
from dataclasses import replace

import pytest

from tests.explore.checks.endings import check_against_processes
from tests.explore.operations import NO_TIMEOUT
from tests.explore.real import DATA_MOUNT, real_world
from tests.explore.run import Run, Step
from tests.explore.shapes import SOURCE, STACK, shape_named

pytestmark = [pytest.mark.long, pytest.mark.timeout(600), pytest.mark.needs("root", "net", "git")]

CASES = {"reverting crash": 6, "database early-crash": 6, "database crash": 5, "pausing crash": 5}
"""A revert, one after a write check, one that is refused, and a failure that asks for none, each with its exit code."""

CRASH_SECONDS = 8
"""Time for all commands to start. With 1.5 on either side, a `wait` that begins during a revert doesn't report it."""


async def fail(run, step):
    """Deploy a bad release, and return the commands that have waited for it."""
    await run.begin()
    await run.perform(Step(step))
    lines = [("sync", SOURCE, "--wait", "--commit", run.newest_commit), ("wait", STACK)]
    await asyncio.gather(*(run.stackd(*line, *NO_TIMEOUT) for line in lines))
    await run.settle()
    return run.commands[-3:]


@pytest.mark.parametrize("release", ["af5cf01"], indirect=True)
@pytest.mark.parametrize("older", ["command_line", "daemon"])
@pytest.mark.parametrize("case", CASES)
def test_readers_report_what_has_run(release, older, case, tmp_path):
    name, step = case.split()
    shape = replace(shape_named(name), replicas=1, names_commit=False, data_mount=DATA_MOUNT)
    with real_world(tmp_path / "ops", nodes=(0,), **{older: release.program}) as world:
        world.crash_seconds = CRASH_SECONDS
        run = Run(shape, world, trace=print, quiet_seconds=4)
        commands = asyncio.run(fail(run, step))
        if (older, step) == ("command_line", "early-crash"):
            # The `wait` of 1.5 reads only the services, so it may end during the write check, as with its own manager.
            (wait,) = (command for command in commands if command.arguments[0] == "wait")
            commands.remove(wait)
            assert wait.exit_code in (5, 6), wait.output
        check_against_processes(run, commands)
    assert {command.exit_code for command in commands} == {CASES[case]}
