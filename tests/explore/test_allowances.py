"""An allowance ends with its reason: a bug that is planted after it is reported."""

import pytest

from stackd.engine.update.rule import Allowance
from tests.explore.search import parse_scenario, simulation

TOO_MANY = "2: too many serving replicas are stopped"
NO_EFFECT = "3: a good release doesn't reach every replica"


def violations_after(scenario, plant):
    """Play a scenario, with a bug from its last step on."""
    shape, (*earlier, last) = parse_scenario(scenario)
    with simulation(shape, seed=1) as (run, advance):
        advance(run.play(earlier))
        assert run.violations == {}
        plant()
        advance(run.play([last]))
        return run.violations


@pytest.mark.parametrize(
    "scenario",
    [
        "web slow-crash good",
        "web.rollback slow-crash good",
        "web slow-crash good good",
        "web.continue crash good good",
        "web scale-down scale-down scale-up scale-up good",
        "members back-up-members good",
    ],
)
def test_a_release_that_stops_all_replicas_is_reported(scenario, monkeypatch):
    def plant():
        monkeypatch.setattr("stackd.engine.update.updater.allowance_of", lambda *_, **__: Allowance(9, 9, 0))

    assert TOO_MANY in violations_after(scenario, plant)


@pytest.mark.parametrize("scenario", ["pair-window good", "pair-approval good", "pair-staged crash", "approval-commits crash"])
def test_a_waiting_stack_that_is_called_synced_is_reported(scenario, monkeypatch):
    def plant():
        monkeypatch.setattr("stackd.manager.views.sources.sync_state._waiting", lambda *_: set())

    assert violations_after(scenario, lambda: None) == {}
    assert set(violations_after(scenario, plant)) == {"1: falsely synced in status", "1: falsely synced in the dashboard"}


def test_one_rollback_does_not_allow_old_code_on_newer_data_later(monkeypatch):
    def plant():
        monkeypatch.setattr("tests.explore.shapes.Shape.on_failure", "revert")

    assert "11: old code starts on newer data" in violations_after("usual.volume good rollback crash", plant)


def test_a_restart_and_a_later_crash_do_not_allow_false_alarms(monkeypatch):
    def plant():
        monkeypatch.setattr("stackd.manager.views.stacks.listing.worst_health", lambda _: "degraded")

    assert "1: false alarm in status" in violations_after("usual restart kill-task", plant)


def test_an_earlier_change_of_scale_does_not_excuse_a_release_without_effect(monkeypatch):
    def plant():
        monkeypatch.setattr("stackd.engine.update.updater.allowance_of", lambda *_, **__: Allowance(0, 0, 0))

    assert NO_EFFECT in violations_after("web.reserve.revert scale-down scale-up drain good", plant)


def test_an_earlier_update_does_not_excuse_a_new_replica_that_never_returns():
    shape, (update, scale_up) = parse_scenario("web good scale-up")
    with simulation(shape, seed=1) as (run, advance):
        advance(run.play([update]))
        run.world.obstructed.add(("web", run.release.build))
        advance(run.play([scale_up]))
        assert NO_EFFECT in run.violations
