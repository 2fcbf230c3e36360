"""A waiting command prints each cause once."""

from __future__ import annotations

from stackd.api.views import ProblemView
from stackd.cli.core.errors import RolloutFailed
from stackd.cli.wait.causes import REPORTS_PER_CAUSE, CauseReporter, quote_log, without_causes
from stackd.cli.wait.verdict import RolloutResult, ServiceVerdict


def verdict(*evidence, result=RolloutResult.WAITING, **fields):
    fields = {"kind": "failing", "what": "web.1 failed", "why": "exit 1", "next": "fix it", "task": "web.1"} | fields
    return ServiceVerdict(
        "web", result, "web.1 failed: exit 1", ProblemView(level="know", subject="web", evidence=evidence, **fields)
    )


def printed(*verdicts):
    reporter = CauseReporter()
    return [block for one in verdicts for block in reporter.news([one])]


def test_crash_loop_is_explained_once_although_its_counts_and_timestamps_change():
    crashes = [verdict(f"12:00:{n} no database", what=f"web.1 failed {n} times") for n in range(10, 60)]
    assert printed(*crashes) == ["web.1 failed 10 times: exit 1\n  | 12:00:10 no database\n  hint: fix it"]
    assert without_causes(crashes)[0].reason == "web.1 failed 10 times"


def test_busy_log_is_not_copied_but_a_new_cause_still_appears():
    blocks = printed(*map(verdict, "abcdefgh"), verdict("z", why="out of memory"))
    assert len(blocks) == REPORTS_PER_CAUSE + 1
    assert (blocks[1], blocks[-1].splitlines()[0]) == ("web.1:\n  | b", "web.1 failed: out of memory")


def test_another_http_status_is_a_new_cause():
    checks = [verdict(text, failed_check=text) for text in ("returned error: 503", "returned error: 404")]
    assert len(printed(*checks)) == 2


def test_failure_that_ends_the_wait_shows_its_whole_trace():
    assert printed(verdict("KeyError", "bye", result=RolloutResult.FAILED)) == ["web.1:\n  | KeyError\n  | bye"]


def test_earlier_rollback_and_silent_start_print_nothing():
    assert printed(verdict("old", kind="rolled-back", result=RolloutResult.CONVERGED), verdict(kind="starting")) == []


def test_error_tells_the_log_from_the_health_check():
    problem = verdict("ready", "health check: 404", failed_check="404").problem
    error = RolloutFailed("rollout.failed", "failed")
    error.problems = (problem,)
    assert quote_log(error) == ' (its log ends with "ready"; its health check says "404")'
