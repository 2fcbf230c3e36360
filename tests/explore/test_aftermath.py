"""No service changes its version after a failure was reported, unless the report has named it."""

import math
from types import SimpleNamespace

import pytest

from stackd.engine.outcome.pending_updates import PendingUpdates
from tests.explore.checks.aftermath import Aftermath
from tests.explore.search import replay

SCENARIO = "half-failing worker-crash"
"""The worker fails while web waits for the migration, and nothing is reverted."""


def test_the_result_waits_for_a_service_that_is_updated_after_the_failure():
    assert replay(SCENARIO) == {}


def test_a_result_that_ignores_such_an_update_is_found(monkeypatch):
    monkeypatch.setattr(PendingUpdates, "of", lambda *_: None)
    assert "1: a version starts after the result" in replay(SCENARIO)


def test_a_commit_late_in_a_step_is_not_charged_to_the_earlier_result():
    assert replay("directory crash +directory-away", checks_invariants=False) == {}


@pytest.mark.parametrize("shape", ["start-first", "canary"])
def test_the_result_waits_until_the_version_of_an_interrupted_update_has_stopped(shape):
    assert replay(f"{shape} good +unpullable") == {}


def test_a_replaced_task_may_stop_when_its_node_returns_after_the_result():
    assert replay("paths partition +blocked-release") == {}


@pytest.mark.parametrize(
    ("is_cut_off", "successor_ends", "is_exempt"),
    [(True, [math.inf], True), (False, [math.inf], False), (True, [15], False), (True, [], False)],
    ids=["replaced", "connected", "replacement has ended", "no replacement"],
)
def test_only_a_disconnected_task_with_a_running_replacement_is_exempt(is_cut_off, successor_ends, is_exempt):
    task = SimpleNamespace(slot="web.1", node=1, started_at=0, ended_at=math.inf)
    successors = [SimpleNamespace(slot="web.1", node=2, started_at=10, ended_at=end) for end in successor_ends]
    world = SimpleNamespace(now=lambda: 20, processes=lambda: [task, *successors], is_cut_off=lambda _: is_cut_off)
    check = Aftermath(SimpleNamespace(shape=None, witness=None, world=world))
    assert check._is_left_on_disconnected_node(task) == is_exempt
