"""Tests of `stackd diff` and `stackd rollback`."""

from __future__ import annotations

import io
import json
from collections.abc import Sequence

import pytest

from stackd.api.control.revisions import (
    DIFF,
    PREVIEW_ROLLBACK,
    ROLLBACK_REVISION,
    DiffRequest,
    DiffView,
    RollbackPreview,
    RollbackRevisionRequest,
    RollbackRevisionResponse,
)
from tests.support.fakes.cli_runner import CliRunner
from tests.support.fakes.control_service import a_revision, a_service

NEWER = "3f2a91c0aa7b4c5d6e7f"


def gone_back(*services: str, **fields: object) -> RollbackRevisionResponse:
    return RollbackRevisionResponse(revision=a_revision(back_from=NEWER), left=NEWER, changed=True, services=services, **fields)


def pushed(stackd: CliRunner, snapshots: Sequence[object]) -> None:
    stackd.control.pushed = [snapshots]


@pytest.fixture(autouse=True)
def previewed(stackd: CliRunner) -> None:
    skipped = (a_revision(commit=NEWER, result="failed", subject="break it"),)
    preview = RollbackPreview(
        target=a_revision(id="r1"), latest="r2", changes=a_revision().changes, skipped=skipped, warnings=("mind the job",)
    )
    stackd.control.handlers[PREVIEW_ROLLBACK] = lambda _: preview
    stackd.control.handlers[ROLLBACK_REVISION] = lambda _: gone_back()


def rollbacks(stackd: CliRunner) -> list[RollbackRevisionRequest]:
    return [request for method, request in stackd.control.calls if method is ROLLBACK_REVISION]


def test_rollback_dry_run_shows_the_changes_and_makes_none(stackd: CliRunner) -> None:
    assert stackd("rollback", "--dry-run").out == (
        "Rollback to 8c0d2e1f9a7b (converged) shop: web 1.26\n"
        "     undoes 3f2a91c0aa7b (failed) break it\n"
        " ~ shop_web  image: nginx:1.25 -> nginx:1.26  (shop/stack.yaml:6)\n"
        " - shop_old\n"
        "warning: mind the job\n"
    )
    assert json.loads(stackd("rollback", "--dry-run", "-o", "json").out)["kind"] == "RollbackPreview"
    assert rollbacks(stackd) == []


@pytest.mark.parametrize(
    ("terminal", "environment", "options", "answer", "sent"),
    [
        (True, {}, (), "y", [RollbackRevisionRequest(revision="r1", latest="r2")]),
        (True, {}, (), "n", []),
        (True, {}, ("--yes",), "n", [RollbackRevisionRequest(revision="r1")]),
        (True, {"CI": "true"}, (), "n", [RollbackRevisionRequest(revision="r1")]),
        (False, {}, (), "n", [RollbackRevisionRequest(revision="r1")]),
    ],
)
def test_rollback_asks_for_confirmation_only_on_a_terminal(
    stackd, monkeypatch, terminal, environment, options, answer, sent
) -> None:
    stackd.interactive = terminal
    stackd.environment |= environment
    monkeypatch.setattr("sys.stdin", io.StringIO(f"{answer}\n"))
    done = stackd("rollback", "--detach", *options)
    assert " - shop_old" in done.err
    assert (done.code, rollbacks(stackd)) == (0 if sent else 3, sent)


def test_diff_prints_one_line_per_change(stackd: CliRunner) -> None:
    before, after = a_revision(), a_revision(commit=NEWER)
    stackd.control.handlers[DIFF] = lambda _: DiffView(before=before, after=after, changes=before.changes)
    assert stackd("diff", "8c0d", "3f2a").out == (
        "8c0d2e1f9a7b -> 3f2a91c0aa7b: 2 changes\n"
        " ~ shop_web  image: nginx:1.25 -> nginx:1.26  (shop/stack.yaml:6)\n"
        " - shop_old\n"
    )
    assert stackd.control.requests == [DiffRequest(before="8c0d", after="3f2a", hide_values=True)]
    assert len(json.loads(stackd("diff", "8c0d", "-o", "json").out)["changes"]) == 2


def test_rollback_reports_that_git_sync_is_paused_and_waits_for_convergence(stackd: CliRunner) -> None:
    stackd.control.handlers[ROLLBACK_REVISION] = lambda _: gone_back("shop_web", submissions=(7,))
    pushed(stackd, (a_service(spec_version=7),))
    done = stackd("rollback", "8c0d")
    assert done.code == 0, done.err
    assert (
        "Rolled back to 8c0d2e1f9a7b. Each changed stack stays there until its definition changes in source main.\n" in done.err
    )
    assert "Converged: 1 service" in done.out
    assert RollbackRevisionRequest(revision="8c0d") in stackd.control.requests


def test_rollback_fails_if_another_change_supersedes_it(stackd: CliRunner) -> None:
    stackd.control.handlers[ROLLBACK_REVISION] = lambda _: gone_back("shop_web", submissions=(7,))
    pushed(stackd, (a_service(spec_version=8),))
    assert stackd("rollback").code != 0
    assert stackd("rollback", "--detach").code == 0


def test_history_shows_the_commit_that_a_rollback_reverted(stackd: CliRunner) -> None:
    stackd.control.revision_list = (a_revision(back_from=NEWER),)
    assert "(rollback of 3f2a91c0aa7b) shop: web 1.26" in stackd("history").out
    assert f"Rollback of: {NEWER}" in " ".join(stackd("history", "8c0d").out.split())


@pytest.mark.parametrize("line", ["--to 3", "shop --to 3 --source main", "shop --to 3 --approve-prune", "--cancel --to 3"])
def test_options_that_do_not_fit_a_release_are_refused(stackd: CliRunner, line) -> None:
    assert (stackd("rollback", *line.split()).code, stackd.control.requests) == (64, [])
