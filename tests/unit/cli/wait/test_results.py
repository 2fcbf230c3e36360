"""Tests of reading a command's result from the stored outcomes and revision results."""

from __future__ import annotations

import threading
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest

from stackd.api.control.service import Services
from stackd.api.views import OutcomeView, RefusalView
from stackd.base.time import MILLISECOND, MINUTE
from stackd.cli.core.errors import RolloutTimedOut
from stackd.cli.core.options import DefaultTimeout
from stackd.cli.wait import watch as watching
from stackd.cli.wait.progress import NullProgress
from stackd.cli.wait.results import command_result
from stackd.cli.wait.rollout import wait_for
from stackd.cli.wait.verdict import RolloutExpectation, RolloutResult
from tests.support.fakes.control_service import MemoryDaemon, MemoryStream, a_service

CHANGE = RolloutExpectation(services=("shop_web",), submissions={"shop_web": 5})
DEPLOYMENT = replace(CHANGE, revisions=("r1",))


def snapshot(result, outcome, **fields):
    return Services(items=(a_service(**{"spec_version": 5, "outcome": outcome, **fields}),), results={"r1": result})


@pytest.mark.parametrize("state", ["rolling", "converged", "failed"])
@pytest.mark.parametrize(
    ("stored", "expected"),
    [
        ("rolling", RolloutResult.WAITING),
        ("converged", RolloutResult.CONVERGED),
        ("failed", RolloutResult.FAILED),
        ("rolled_back", RolloutResult.ROLLED_BACK),
        ("superseded", RolloutResult.SUPERSEDED),
    ],
)
def test_deployment_has_the_result_of_its_revision_whatever_its_services_do_now(stored, expected, state):
    assert command_result(snapshot(stored, OutcomeView(state=state)), DEPLOYMENT) is expected


def test_wait_ends_when_a_user_pauses_the_update():
    assert command_result(snapshot("rolling", OutcomeView(state="paused")), DEPLOYMENT) is RolloutResult.FAILED


def test_converged_deployment_still_waits_for_a_removed_service():
    expectation = replace(DEPLOYMENT, services=(), gone=("shop_web",))
    assert command_result(snapshot("converged", None, removing=True), expectation) is RolloutResult.WAITING


@pytest.mark.parametrize(("crashes", "fails_fast", "ends"), [(2, True, False), (3, True, True), (30, False, False)])
def test_only_fail_fast_ends_the_wait_at_the_third_crash(crashes, fails_fast, ends):
    found = snapshot("rolling", OutcomeView(state="rolling", crashes=crashes))
    assert (command_result(found, replace(DEPLOYMENT, fails_fast=fails_fast)) is RolloutResult.FAILED) is ends


@pytest.mark.parametrize(("version", "expected"), [(4, RolloutResult.ROLLED_BACK), (5, RolloutResult.CONVERGED)])
def test_rollback_ends_only_the_change_that_it_has_undone(version, expected):
    found = snapshot("", OutcomeView(state="converged", rollback="rollback completed"), spec_version=version)
    assert command_result(found, CHANGE) is expected


@pytest.mark.parametrize(("at", "expected"), [("before", RolloutResult.WAITING), ("after", RolloutResult.FAILED)])
def test_repeated_apply_awaits_the_next_attempt_of_a_rejected_task(at, expected):
    found = snapshot("failed", OutcomeView(state="failed", cause="rejected"), refused=RefusalView(reason="no image", at=at))
    assert command_result(found, replace(CHANGE, earlier_refusals={"shop_web": "before"})) is expected


@pytest.mark.parametrize(("kind", "has_deadline"), [(int, True), (DefaultTimeout, False)])
def test_timeout_applies_if_it_is_given_or_the_deployment_has_no_deadline(kind, has_deadline):
    daemon = MemoryDaemon()
    daemon.silent, daemon.pushed = True, [snapshot("rolling", OutcomeView(state="rolling", has_deadline=has_deadline)).items]
    with pytest.raises(RolloutTimedOut):
        wait_for(daemon, NullProgress(), DEPLOYMENT, kind(50 * MILLISECOND))


def test_default_timeout_yields_to_the_progress_deadline(monkeypatch):
    def an_hour_until_convergence(_request):
        yield snapshot("rolling", OutcomeView(state="rolling"))
        shown.wait()
        monkeypatch.setattr(watching, "time", SimpleNamespace(monotonic=lambda: time.monotonic() + 3600))
        time.sleep(10 * watching.MAX_BLOCK_SECONDS)
        yield snapshot("converged", OutcomeView(state="converged"))

    monkeypatch.setattr(watching, "MAX_BLOCK_SECONDS", 0.01)
    shown, daemon = threading.Event(), MemoryDaemon()
    monkeypatch.setattr(
        daemon, "stream", lambda _, request: MemoryStream(lambda: an_hour_until_convergence(request), threading.Event())
    )
    wait_for(daemon, SimpleNamespace(show=lambda *_: shown.set(), close=lambda: None), DEPLOYMENT, DefaultTimeout(MINUTE))
