"""Tests of the ending that a command infers for a manager before 1.6."""

from types import SimpleNamespace

import pytest

from stackd.api.control.service import Revisions
from stackd.cli.wait import poll
from stackd.cli.wait.inferred_ending import infer_ending
from tests.support.fakes.control_service import a_revision

CHECKED = a_revision(id="r2", commit="bad", result="rolling", may_revert=True)
FAILED = a_revision(id="r2", commit="bad", result="failed", may_revert=True)
REVERT = a_revision(id="r3", result="rolling", back_from="bad", principal="system:")


@pytest.mark.parametrize(("update", "state"), [("", "rolled_back"), ("waits", "failed")])
def test_failed_service_awaits_the_write_check_unless_its_release_is_held_up(update, state, monkeypatch):
    monkeypatch.setattr(poll, "POLL_INTERVAL_SECONDS", 0)
    histories = [(CHECKED,), (CHECKED,), (REVERT, FAILED), (REVERT, FAILED)]
    daemon = SimpleNamespace(call=lambda *_: Revisions(items=histories.pop(0)))
    ending = infer_ending(daemon, [SimpleNamespace(update=update)], lambda revision: revision.id == "r2")
    assert ending.state == state
