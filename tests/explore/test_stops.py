"""Tests of `stop`, `start`, `restart` and `wait` on a simulated cluster, beyond what the guarantees check."""

from tests.explore.run import Step
from tests.explore.search import simulation
from tests.explore.shapes import SHAPES, SOURCE, STACK, STAGING, WEB
from tests.explore.terminal import enter, hints_of, release


def test_a_commit_for_a_stopped_stack_ends_the_wait_and_is_promoted_only_after_the_start():
    with simulation(SHAPES["approval-commits"], seed=1) as (run, advance):
        assert advance(enter(run, f"stop {STACK}-{STAGING}")).exit_code == 0
        started = len(run.world.processes())
        advance(release(run, "good"))
        assert run.commands[-1].exit_code == 5
        assert f"`stackd start {STACK}-{STAGING}`" in run.commands[-1].output
        assert (len(run.world.processes()), advance(hints_of(run, "approval"))) == (started, [])
        assert advance(enter(run, f"start {STACK}-{STAGING}")).exit_code == 0
        advance(run.wait(30))
        assert advance(hints_of(run, "approval"))


def test_a_release_of_a_stopped_service_starts_without_a_canary():
    with simulation(SHAPES["canary"], seed=1) as (run, advance):
        advance(enter(run, f"stop {STACK}"))
        advance(release(run, "good"))
        before = len(run.world.processes())
        assert advance(enter(run, f"start {STACK}")).exit_code == 0
        assert [one.build.number for one in run.world.processes()[before:]] == [1, 1]


def test_commands_for_whole_sources_name_the_source_of_a_stack():
    with simulation(SHAPES["stop-first"], seed=1) as (run, advance):
        assert f"`stackd sync {SOURCE}`" in advance(enter(run, f"sync {STACK}")).output


def test_a_stopped_service_holds_up_no_commit_that_leaves_it_alone():
    with simulation(SHAPES["auto-rollback"], seed=1) as (run, advance):
        advance(enter(run, "stop worker"))
        advance(release(run, "good"))
        assert run.commands[-1].exit_code == advance(enter(run, f"sync {SOURCE} --wait")).exit_code == 0
        assert not run.running("worker")
        advance(release(run, "crash"))
        assert [advance(enter(run, f"wait {name}")).exit_code for name in ("worker", "web")] == [5, 6]


def test_a_stop_interrupts_no_migration_and_a_start_brings_the_dependencies():
    with simulation(SHAPES["pipeline"], seed=1) as (run, advance):
        advance(run.perform(Step("good")))
        advance(run.wait(3))
        assert [advance(enter(run, f"stop {name}")).exit_code for name in (STACK, "db")] == [3, 3]
        for line in (f"wait {STACK}", f"restart {STACK}", f"stop {STACK}"):
            assert advance(enter(run, line)).exit_code == 0, line
        assert advance(enter(run, f"restart {STACK}")).exit_code == 3
        assert advance(enter(run, f"start {WEB}")).exit_code == 0
        assert run.serving("db")
        assert sum(one.role == "migrate" for one in run.world.processes()) == 2
