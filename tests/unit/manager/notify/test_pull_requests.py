"""Tests of plans on pull requests, against loopback forges."""

from __future__ import annotations

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.credentials import Credentials
from stackd.manager.notify.plan_report import PlanReport, comment_text, error_report
from stackd.manager.notify.pull_requests import PullRequestPlans
from stackd.manager.sources.handlers import seal_credentials
from stackd.notify.commit_status import Forge, Outcome, repository_api
from stackd.notify.http_post import RateLimited
from stackd.notify.pull_requests import ForgeClient
from stackd.simulation.loop import VirtualClock
from tests.support.builders.live_manager import at_once, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.servers.forge import TOKEN, forge_server

KINDS = ("github", "gitlab", "gitea")


@pytest.mark.parametrize("kind", KINDS)
def test_a_pull_request_gets_one_comment_and_a_status(kind: str) -> None:
    async def story(manager) -> None:
        credentials = seal_credentials(Credentials(token=TOKEN), "main", manager.key)
        source = await PlannedSource(manager).add(f"{forge.address}/acme/old.git", credentials=credentials)
        settings = f"{{pull_requests: {{plan: comment}}, commit_status: {{forge: {kind}}}}}"
        await source.push({".stackd.yaml": settings, "shop.yaml": app()})

        async def update() -> None:  # as a new leader, which remembers nothing
            plans = PullRequestPlans(manager.writer, manager.key, VirtualClock(), source.planner, at_once)
            await plans.update(manager.view.sources["main"], manager.view.source_statuses["main"].outlets)

        async def push(stack: str) -> dict:
            commit = await source.branch("refs/heads/change", {"shop.yaml": stack})
            forge.open(3, "change", commit)
            await update()
            return forge.statuses[commit]

        forge.open(1, "elsewhere", "1" * 40, target="release")
        forge.open(2, "main", "2" * 40, fork=True)
        assert (await push(app(more="# nothing\n   ")))["description"] == "No changes"
        assert ("1" * 40 in forge.statuses, forge.writes) == (False, 0)
        assert "fork" in forge.statuses["2" * 40]["description"]

        status = await push(app("app:2", "environment: {PASSWORD: hunter2}"))
        assert (status["state"], status.get("context") or status["name"]) == ("success", "stackd/main/plan")
        await update()
        _, comment = forge.comments[3]
        assert ("image: app:1 -> app:2" in comment["body"], "hunter2" in comment["body"], forge.writes) == (True, False, 1)

        assert (await push(app(more="prots: []")))["state"] in ("failure", "failed")
        _, comment = forge.comments[3]
        assert 'unknown key "prots"' in comment["body"]

    with forge_server(kind) as forge:
        play(story)


def test_forge_errors_and_rate_limits_are_told_apart() -> None:
    with forge_server("github") as forge:
        client = ForgeClient(repository_api(Forge.GITHUB, f"{forge.address}/acme/ops", TOKEN))
        forge.failures = [(429, {"Retry-After": "120"}), (403, {"X-RateLimit-Remaining": "0"}), (500, {}), (200, {})]
        for seconds in (120, 60):
            with pytest.raises(RateLimited) as limited:
                client.open_pull_requests()
            assert limited.value.seconds == seconds
        for message in ("HTTP 500", "cannot read the forge's response"):
            with pytest.raises(StackdError, match=message):
                client.open_pull_requests()


def test_an_unreachable_repository_leaves_the_status_pending_and_hides_the_cause() -> None:
    report = error_report(StackdError("source.git.failed", "git fetch: 10.0.0.7 refused"))
    assert (report.outcome, "10.0.0.7" in repr(report)) == (Outcome.WAITING, False)


def test_text_in_a_comment_cannot_leave_its_code_block_or_name_a_node() -> None:
    report = PlanReport(Outcome.DONE, "Plan", ("a\n```\n@all", "on worker1"))
    assert comment_text("M", "ops", report, ["worker1"]).endswith("\n````diff\na ``` @all\non a node\n````")
