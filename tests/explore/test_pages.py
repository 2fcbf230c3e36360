"""The search notices when the pages and assets of two versions get mixed."""

import pytest

from tests.explore.search import replay


@pytest.mark.parametrize(
    ("function", "bug", "violation"),
    [
        ("serving_tasks.relieved_task", lambda *_: None, "11: a replica serves pages of two versions"),
        ("routes.with_versions", lambda tasks: tuple(task.backend for task in tasks), "11: a page may miss its assets"),
    ],
)
def test_planted_bug_is_found(monkeypatch, function, bug, violation):
    monkeypatch.setattr(f"stackd.manager.ingress.{function}", bug)
    assert list(replay("start-first good")) == [violation]


def test_second_try_without_a_spare_is_found(monkeypatch):
    monkeypatch.setattr("tests.explore.checks.pages.spare_choices", lambda _: {})
    assert list(replay("entries good")) == ["11: a page may miss its assets if a node dies"]


def test_health_plan_that_ignores_moved_tasks_is_found(monkeypatch):
    monkeypatch.setattr("stackd.manager.ingress.health_plans.HealthPlans.update", lambda *_: False)
    assert list(replay("entries drain")) == ["11: the health path would misjudge a cut"]


def test_inner_tier_that_does_not_switch_is_found(monkeypatch):
    monkeypatch.setattr("stackd.manager.networks.endpoints.relieved_task", lambda *_: None)
    assert list(replay("application good")) == ["11: a tier's replica serves two versions"]


@pytest.mark.parametrize(
    "scenario",
    [
        "start-first good rollback",
        "start-first good +good",
        "canary good",
        "application kill-task good rollback",
        "paths blocked-release +drain",
    ],
)
def test_pages_stay_whole(scenario):
    assert replay(scenario) == {}
