"""Tests of following the automatic revert of a failed deployment."""

from types import SimpleNamespace

from msgspec.structs import replace

from stackd.api.control.service import HISTORY, Services
from stackd.api.views import OutcomeView
from stackd.base.time import MINUTE
from stackd.cli.wait.revert import FailedDeployment, revert_reports
from tests.support.fakes.control_service import a_revision, a_service

FAILED = a_revision(result="rolled_back")
REVERT = a_revision(id="r2", commit="good", principal="system:revert", result="rolling", back_from=FAILED.commit)


class DaemonWhoseRevertEnds:
    """Finishes the revert just before it answers the first request for the history."""

    state = "rolling"

    def call(self, method, _request):
        if method is HISTORY:
            self.state = "converged"
            return SimpleNamespace(items=(replace(REVERT, result="converged"), FAILED))
        return Services(items=(a_service(outcome=OutcomeView(state=self.state)),))


def test_last_report_shows_a_revert_that_has_ended_between_two_requests():
    *_, last = revert_reports(DaemonWhoseRevertEnds(), FailedDeployment(FAILED, REVERT), MINUTE)
    assert last.lines["shop_web"].endswith("rolled back")


def test_revert_that_has_already_ended_is_reported_once():
    ended = FailedDeployment(FAILED, replace(REVERT, result="converged"))
    (last,) = revert_reports(DaemonWhoseRevertEnds(), ended, MINUTE)
    assert last.lines["shop_web"].endswith("rolled back")
