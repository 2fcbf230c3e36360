"""`self_heal` on a simulated cluster: what users read, what follows a failure, and that the search notices its faults."""

from dataclasses import replace

import pytest

from tests.explore.operations import push
from tests.explore.run import Step
from tests.explore.search import replay, simulation
from tests.explore.shapes import HEAL_SECONDS, NEIGHBOUR, SHAPES, SOURCE, STACK, WEB, Build
from tests.explore.terminal import enter

ENGINE = "stackd.engine.outcome.healing"


@pytest.mark.parametrize(
    "scenario",
    [
        "healing update-good +scale-by-hand +new-leader",
        "healing update-crash",
        "healing update-good +stop start",
        "healing good service-rollback restart",
        "healing crash update-good",
        "healing-database update-good",
    ],
)
def test_healing_keeps_the_guarantees(scenario):
    assert replay(scenario, checks_invariants=False) == {}


@pytest.mark.parametrize(
    ("function", "replacement", "scenario", "violation"),
    [
        ("stackd.manager.sources.watching.self_healing._is_due", False, "healing scale-by-hand", "isn't undone"),
        ("stackd.manager.sources.watching.self_healing.drift_digest", "", "healing update-good 15+update-good", "its time"),
        (f"{ENGINE}._rescue", "", "healing good service-rollback", "undoes a rollback"),
        ("stackd.manager.sources.watching.self_healing.find_obstacle", "", "healing crash update-good", "undoes a repair"),
        (f"{ENGINE}.later_images", [], "healing-database update-good", "7: "),
    ],
)
def test_a_fault_is_found(monkeypatch, function, replacement, scenario, violation):
    monkeypatch.setattr("stackd.engine.admit.commands.releases.repairs._check_may_heal", lambda *_: None)
    monkeypatch.setattr("stackd.engine.admit.commands.releases.kept_images.later_images", lambda *_: [])
    monkeypatch.setattr(function, lambda *_: replacement)
    assert violation in "".join(replay(scenario, checks_invariants=False))


def test_status_announces_a_healing_and_history_lists_it():
    with simulation(SHAPES["healing"], seed=1) as (run, advance):
        advance(run.perform(Step("scale-by-hand")))
        advance(run.wait(5))
        status = " ".join(advance(enter(run, "status")).output.split())
        assert f"stack {STACK} has changes by hand in {WEB}: self_heal undoes them at " in status
        advance(run.settle())
        assert "by hand" not in advance(enter(run, "status")).output
        for arguments in ("", STACK, run.newest_commit):
            history = advance(enter(run, f"history {arguments}")).output
            assert f"self_heal restored stack {STACK} to {run.newest_commit[:12]}" in history
            assert f"~ {WEB}  deploy.replicas: 2 -> 1" in history


@pytest.mark.parametrize("failure_action", ["pause", "rollback"])
def test_a_healing_that_fails_is_not_repeated_even_after_a_new_repair_by_hand(failure_action):
    shape = replace(SHAPES["healing"], failure_action=failure_action, reverts=failure_action == "rollback")
    with simulation(shape, seed=1, checks=()) as (run, advance):
        advance(run.perform(Step("good")))
        advance(run.settle())
        advance(run.perform(Step("update-good")))
        run.world.obstructed.add(("web", run.release.build))
        advance(run.wait(HEAL_SECONDS + 60))
        assert f"{WEB}.1 failed" in advance(enter(run, "status")).output
        advance(run.perform(Step("update-good")))
        advance(run.wait(4 * HEAL_SECONDS))
        assert [process.build for process in run.serving()] == run.manual_builds[-1:]
        assert advance(enter(run, "history")).output.count("self_heal restored") == 1


def test_a_repair_of_a_release_that_broke_later_stays():
    with simulation(SHAPES["healing"], seed=1, checks=()) as (run, advance):
        run.world.break_programs("web", 1000)
        advance(run.wait(30))
        advance(run.perform(Step("update-good")))
        advance(run.wait(3 * HEAL_SECONDS))
        assert [process.build for process in run.serving()] == run.manual_builds
        assert "was failing before the change" in " ".join(advance(enter(run, "status")).output.split())


@pytest.mark.parametrize("neighbour", ["good", "crash"])
@pytest.mark.parametrize("healing_works", [True, False])
def test_a_healing_and_the_release_of_a_neighbour_do_not_affect_each_other(neighbour, healing_works):
    with simulation(replace(SHAPES["pair"], heals=True, triples=("update-good",)), seed=1, checks=()) as (run, advance):
        advance(run.perform(Step("update-good")))
        if not healing_works:
            run.world.obstructed.add(("web", run.release.build))
        advance(run.wait(HEAL_SECONDS - 1))
        push(run, run.release._replace(partner=Build(5, neighbour)))
        command = advance(enter(run, f"sync {SOURCE} --wait --commit {run.newest_commit}"))
        advance(run.wait(2 * HEAL_SECONDS))
        assert command.exit_code == (0 if neighbour == "good" else 6), command.output
        assert [process.build for process in run.running(NEIGHBOUR, NEIGHBOUR)] == [Build(5 * (neighbour == "good"))]
        assert [process.build for process in run.serving()] == [Build(0 if healing_works else 1)]
        assert advance(enter(run, "history")).output.count("self_heal restored") == 1
