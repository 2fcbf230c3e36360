"""Tests of `stackd history`."""

from __future__ import annotations

import json

from stackd.api.control.revisions import EndingView, EvidenceView
from stackd.api.control.service import HISTORY, HistoryRequest
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_revision


def test_history_lists_past_deployments_with_their_results(stackd: CliRunner) -> None:
    rolling = a_revision(result="rolling", finished_at=None, duration_seconds=None, commit="1ce9ea75932b5a95e19d")
    stackd.control.revision_list = (rolling, a_revision(result="rolled_back"))
    assert stackd("history", "--source", "main", "--limit", "2").out == (
        "REVISION       SOURCE   DEPLOYED        RESULT        TOOK   AUTHOR   SUBJECT\n"
        "1ce9ea75932b   main     2 minutes ago   rolling              ann      shop: web 1.26\n"
        "8c0d2e1f9a7b   main     2 minutes ago   rolled back   7.0s   ann      shop: web 1.26\n"
    )
    assert stackd.control.calls == [(HISTORY, HistoryRequest(source="main", limit=2, passed=True, entries=True))]


def test_history_shows_the_ending(stackd: CliRunner) -> None:
    failing = a_revision(result="rolling", ending=EndingView(state="failed", remaining="updates"))
    stackd.control.revision_list = (failing, a_revision(ending=EndingView(state="rolled_back", earlier_state="converged")))
    first, second = stackd("history").out.splitlines()[1:]
    assert " failed " in first
    assert " converged, then rolled back " in second


def test_history_includes_rejected_and_superseded_commits(stackd: CliRunner) -> None:
    nothing = {"id": "", "principal": "", "finished_at": None, "duration_seconds": None, "stacks": (), "changes": ()}
    refused = a_revision(commit="1ce9ea75932b5a95", result="refused", message="shop.yaml:3:5: unknown key", **nothing)
    passed = a_revision(commit="5a95e19d1ce9ea75", result="overtaken", newer="8c0d2e1f9a7b4c5d6e7f", message="late", **nothing)
    stackd.control.revision_list = (refused, a_revision(), passed, a_revision(id="earlier", result="failed"))
    first, second, third = stackd("history").out.splitlines()[1:]
    assert first.split()[:6] == ["1ce9ea75932b", "main", "2", "minutes", "ago", "refused"]
    assert second.endswith("shop: web 1.26 (with 1 earlier commit)")
    assert "failed" in third
    page = stackd("history", "1ce9").out
    assert "Seen:          2 minutes ago\n" in page
    assert page.endswith("Message:       shop.yaml:3:5: unknown key\n")
    assert "Result:        overtaken\n" in stackd("history", "5a95").out
    assert "Previously:    failed 2 minutes ago\n" in stackd("history", "8c0d").out


def test_history_wide_shows_the_approver(stackd: CliRunner) -> None:
    stackd.control.revision_list = (a_revision(approved_by="local-user:ben"),)
    head, row = stackd("history", "-o", "wide").out.splitlines()
    assert head.split()[-2:] == ["APPROVED", "BY"]
    assert row.split()[-1] == "local-user:ben"
    assert " 2026-05-01 11:58:00 UTC " in row


def test_history_of_one_deployment_shows_its_changes_with_stack_file_line_numbers(stackd: CliRunner) -> None:
    stackd.control.revision_list = (a_revision(), a_revision(commit="8c0d", subject="an earlier one"))
    out = stackd("history", "8c0d2e").out
    assert "Subject:" in out
    assert "an earlier one" not in out
    assert out.endswith(" ~ shop_web  image: nginx:1.25 -> nginx:1.26  (shop/stack.yaml:6)\n - shop_old\n")
    assert json.loads(stackd("history", "8c0d2e", "-o", "json").out)["changes"][0]["line"] == 6


def test_history_of_a_failed_deployment_shows_the_last_log_lines_of_the_failed_task(stackd: CliRunner) -> None:
    failed = EvidenceView(
        task="shop_web.1",
        node="host1",
        at=None,
        message="task: non-zero exit (1)",
        exit_code=1,
        last_lines=("starting", "no such table: carts"),
    )
    stackd.control.revision_list = (a_revision(result="failed", evidence=(failed,)),)
    assert stackd("history", "8c0d2e").out.endswith(
        "Evidence:\n shop_web.1 on host1: task: non-zero exit (1)\n   | starting\n   | no such table: carts\n"
    )


def test_history_finds_a_deployment_by_the_id_prefix_that_apply_prints(stackd: CliRunner) -> None:
    stackd.control.revision_list = (a_revision(), a_revision(id="n15ipl8t1nlk3x7yq0w2c9d4e", subject="by hand"))
    assert "by hand" in stackd("history", "n15ipl8t1nlk").out


def test_history_fails_for_an_unknown_revision(stackd: CliRunner) -> None:
    ended = stackd("history", "beef")
    assert ended.code == 1
    assert "error[revision.unknown]" in ended.err
    assert json.loads(stackd("history", "-o", "json").out)["items"] == []
