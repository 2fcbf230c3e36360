"""Every reader of a failed deployment's ending is compared with the programs that ran, whenever it begins to read."""

import asyncio
import math
from types import SimpleNamespace
from unittest import mock

import pytest

from stackd.engine.admit.commands.releases import revert
from stackd.manager.notify import topics
from stackd.manager.notify.schedule import NotificationSchedule
from stackd.manager.views import remedies
from stackd.manager.views.contained import ContainedViews
from stackd.manager.views.problem_list import current_problems
from tests.explore import virtual_cli
from tests.explore.checks import CHECKS
from tests.explore.checks.endings import Endings, check_against_processes
from tests.explore.restores_support import User
from tests.explore.run import Step
from tests.explore.search import simulation
from tests.explore.shapes import SOURCE, STACK, shape_named
from tests.explore.world import CRASHED, Command
from tests.support.simulator.loop import VirtualClock

CASES = ["reverting crash", "database early-crash", "database crash", "pausing crash"]
"""A revert, one after a write check, one that is refused, and a failure that asks for none."""

PROMPT_SECONDS = 2.5
"""A command ends this soon after the last process has begun to serve or has ended, plus the monitor period."""


async def read(run, *arguments):
    command = Command((*arguments, "--timeout", "0"))
    await virtual_cli.run_command(command, run.world)
    return command


async def watch_status(run, statuses):
    """Record when the git host gets each status of the newest commit."""
    while True:
        statuses.setdefault(run.world.commit_statuses().get(run.newest_commit), run.world.now())
        await asyncio.sleep(0.25)


async def watch_alerts(run, alerts):
    """Record each alert that a target for all problems gets, with its time."""
    schedule, sent = NotificationSchedule(), ()
    while True:
        show = ContainedViews.of(run.world.cluster.managers[0].writer)
        troubles = show.conditions()
        with mock.patch.object(topics, "targets_of", return_value=("chat",)):
            found = topics.topics_for_channel(show.view, topics.CLUSTER, current_problems(show, troubles), sent)
        due = schedule.due(found, topics.unsettled_groups(show.view, troubles, show.activity), sent, VirtualClock().now())
        sent = (*due.kept, *(record for _, record in due.news))
        alerts += [(run.world.now(), news) for news, _ in due.news]
        await asyncio.sleep(1)


async def fail(run, step, *, new_leader_after=None):
    """Deploy a bad release, and return the commands that have waited for it, and the times of its commit statuses."""
    await run.perform(Step(step))
    commit, statuses = run.newest_commit, {}
    watcher = asyncio.ensure_future(watch_status(run, statuses))
    lines = [("sync", SOURCE, "--wait"), ("sync", SOURCE, "--wait", "--commit", commit), ("wait", STACK)]
    readers = asyncio.gather(*(read(run, *line) for line in lines))
    if new_leader_after is not None:
        await asyncio.sleep(new_leader_after)
        watcher.cancel()
        await run.world.change_leader()
    await run.settle()
    watcher.cancel()
    return await asyncio.wait_for(readers, 1), statuses


@pytest.mark.parametrize("case", CASES)
def test_readers_report_what_has_run(case):
    shape, step = case.split()
    with simulation(shape_named(shape), 1) as (run, advance):
        commands, statuses = advance(fail(run, step))
        back_at = check_against_processes(run, commands)
        assert "converged" not in statuses
        assert back_at <= statuses["failed"] < math.inf
        assert all(command.ended_at <= statuses["failed"] + PROMPT_SECONDS for command in commands)
        assert run.violations == {}


@pytest.mark.parametrize("seconds", [1, 2, 4, 7])
@pytest.mark.parametrize("case", CASES[:3])
def test_readers_report_what_has_run_despite_a_new_leader(case, seconds):
    shape, step = case.split()
    with simulation(shape_named(shape), 1, checks=(Endings, CHECKS[0])) as (run, advance):
        commands, _ = advance(fail(run, step, new_leader_after=seconds))
        check_against_processes(run, commands)
        assert run.violations == {}


@pytest.mark.parametrize("case", CASES)
def test_alerts_report_what_has_run(case):
    shape, step = case.split()
    alerts = []

    async def story(run):
        watcher = asyncio.ensure_future(watch_alerts(run, alerts))
        commands, _ = await fail(run, step)
        assert watcher.cancel(), watcher.exception()
        return commands

    with simulation(shape_named(shape), 1) as (run, advance):
        commands = advance(story(run))
        back_at = check_against_processes(run, commands)
        crashed_at = min(process.ended_at for process in run.world.processes() if process.exit_code == CRASHED)
        ((alerted_at, alert),) = alerts  # in particular, a revert is no recovery
        assert crashed_at <= alerted_at <= crashed_at + PROMPT_SECONDS
        assert alert.event == "problem"
        assert ("rolled back" in alert.what) == bool(back_at), alert
        assert ("is returning to" in alert.effect) == (alerted_at < back_at), alert


@pytest.mark.parametrize("case", CASES)
def test_history_and_dashboard_report_what_has_run(case):
    shape, step = case.split()
    with simulation(shape_named(shape), 1) as (run, advance):
        commands, _ = advance(fail(run, step))
        is_back = bool(check_against_processes(run, commands))
        for command in ("history", f"history {STACK}"):
            lines = User(run, advance).stackd(command).splitlines()
            line = [line for line in lines if run.newest_commit[:7] in line and "(rollback" not in line][-1]
            assert ("failed" in line, "rolled back" in line) == (True, is_back), line
        (failed,) = (row for row in advance(run.history()) if row.commit == run.newest_commit and not row.back_from)
        shown = next(row for row in advance(run.dashboard())["revisions"] if row["id"] == failed.id)
        assert shown["ending"]["state"] == ("rolled_back" if is_back else "failed")


def test_commands_dont_wait_for_a_revert_that_has_met_an_internal_error():
    with simulation(shape_named("reverting"), 1, checks=(Endings,)) as (run, advance):
        with mock.patch.object(revert, "_build_revert", side_effect=ZeroDivisionError):
            commands, _ = advance(fail(run, "crash"))
        assert not check_against_processes(run, commands)
        assert run.violations == {}
        assert advance(run.history())[0].ending.decision == "refused"

        advance(run.world.change_leader())
        advance(run.wait(20))
        assert [process.build.is_good for process in run.serving()] == [True]
        assert advance(run.history())[1].ending.decision == "done"


def test_wait_that_begins_during_a_revert_reports_it():
    async def story(run):
        await run.perform(Step("early-crash"))
        while not any(row.back_from for row in await run.history()):
            await asyncio.sleep(0.25)
        return await read(run, "wait", STACK)

    with simulation(shape_named("database"), 1) as (run, advance):
        check_against_processes(run, [advance(story(run))])


def test_site_whose_only_task_is_on_a_lost_node_is_down():
    with simulation(shape_named("usual.volume"), 1) as (run, advance):
        user = User(run, advance)
        assert not any(problem["down"] for problem in user.problems())
        (process,) = run.serving()
        advance(run.world.set_powered(process.node, False))
        user.wait(90)
        assert any(problem["down"] for problem in user.problems())


@pytest.mark.parametrize(("step", "is_untouched"), [("early-crash", True), ("crash", False)])
def test_revert_remembers_that_the_release_wrote_nothing(step, is_untouched):
    with simulation(shape_named("database"), 1) as (run, advance):
        user = User(run, advance)
        revision = user.play(step).revision
        if not is_untouched:
            user.stackd(f"rollback {STACK} --yes")
        checkpoint = SimpleNamespace(revision=revision, saved=("snapshot",))
        with mock.patch.object(remedies, "stack_data", return_value=SimpleNamespace(checkpoints=[checkpoint])):
            assert ("--with-data" in user.stackd(f"why {STACK}", None)) is not is_untouched
