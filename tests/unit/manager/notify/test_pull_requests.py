"""Tests of plans on pull requests, against loopback forges."""

from __future__ import annotations

import asyncio
import time
from unittest import mock

import pytest

from stackd.api.control.service import STATUS
from stackd.api.rpc.method import Empty
from stackd.base.errors import Retry, StackdError
from stackd.base.time import SECOND
from stackd.engine.admit.inputs import ScaleService
from stackd.gitops.git.credentials import Credentials
from stackd.manager.core.source_secrets import seal_credentials
from stackd.manager.notify.plan_report import PlanReport, comment_text, error_report
from stackd.manager.notify.pull_requests import PullRequestPlans
from stackd.manager.notify.sender import NotificationSender
from stackd.notify import pull_requests
from stackd.notify.commit_status import CommitStatus, Forge, Outcome, repository_api
from stackd.notify.http_post import RateLimited
from stackd.notify.pull_requests import ForgeClient
from tests.support.builders.live_manager import ANN, at_once, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.servers.forge import TOKEN, forge_server
from tests.support.simulator.loop import VirtualClock

pytestmark = pytest.mark.slow

KINDS = ("github", "gitlab", "gitea")


@pytest.mark.parametrize("kind", KINDS)
def test_a_pull_request_gets_one_comment_and_a_status(kind: str) -> None:
    async def story(manager) -> None:
        credentials = seal_credentials(Credentials(token=TOKEN), "main", manager.key)
        source = await PlannedSource(manager).add(f"{forge.address}/acme/old.git", credentials=credentials)
        settings = f"{{pull_requests: {{plan: comment}}, commit_status: {{forge: {kind}}}}}"
        await source.push({".stackd.yaml": settings, "shop.yaml": app()})

        async def update() -> None:  # as a new leader, which remembers nothing
            plans = PullRequestPlans(manager.writer, manager.key, VirtualClock(), source.planner, lambda *_: None, at_once)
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
        assert "2" * 40 not in forge.statuses if kind == "gitlab" else "fork" in forge.statuses["2" * 40]["description"]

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


def test_failure_to_post_plans_on_pull_requests_is_shown_in_the_status_until_it_ends_or_plans_are_turned_off() -> None:
    async def story(manager) -> None:
        credentials = seal_credentials(Credentials(token=TOKEN), "main", manager.key)
        source = await PlannedSource(manager).add(f"{forge.address}/acme/old.git", credentials=credentials)
        await source.push({".stackd.yaml": "{pull_requests: {plan: status}, commit_status: {forge: github}}", "a.yaml": app()})

        def new_sender() -> NotificationSender:
            return NotificationSender(manager.writer, manager.key, VirtualClock(), send=lambda *_: None, off_loop=at_once)

        sender = new_sender()
        plans = PullRequestPlans(manager.writer, manager.key, VirtualClock(), source.planner, sender.report_plan_error, at_once)

        async def update() -> None:
            await plans.update(manager.view.sources["main"], manager.view.source_statuses["main"].outlets)

        async def shown(sender: NotificationSender) -> list[str]:
            await sender.reconcile()
            return [one.why for one in (await manager.calls.call(STATUS, Empty(), ANN)).problems if one.kind == "news"]

        async def fail() -> None:
            forge.failures = [(403, {}, "Resource not accessible")]
            with pytest.raises(StackdError):
                await update()
            expected = ["cannot post plans on pull requests: 127.0.0.1 returned HTTP 403: Resource not accessible"]
            assert await shown(sender) == await shown(new_sender()) == expected

        await fail()
        await update()
        assert await shown(sender) == []
        await fail()
        await source.push({".stackd.yaml": None})
        assert await shown(sender) == []

    with forge_server("github") as forge:
        play(story)


def test_internal_error_for_one_pull_request_does_not_block_the_others() -> None:
    async def story(manager) -> None:
        credentials = seal_credentials(Credentials(token=TOKEN), "main", manager.key)
        source = await PlannedSource(manager).add(f"{forge.address}/acme/old.git", credentials=credentials)
        await source.push({".stackd.yaml": "{pull_requests: {plan: status}, commit_status: {forge: github}}", "a.yaml": app()})
        forge.open(1, "change", "1" * 40)
        forge.open(2, "main", "2" * 40, fork=True)
        plans = PullRequestPlans(manager.writer, manager.key, VirtualClock(), None, lambda *_: None, at_once)
        with pytest.raises(AttributeError):  # there is no planner, which only the fork doesn't need
            await plans.update(manager.view.sources["main"], manager.view.source_statuses["main"].outlets)
        assert list(forge.statuses) == ["2" * 40]

    with forge_server("github") as forge:
        play(story)


def client_of(forge) -> ForgeClient:
    return ForgeClient(repository_api(Forge(forge.kind), f"{forge.address}/acme/old", TOKEN))


def test_gitea_pull_requests_without_a_branch_count_as_forks_and_null_entries_are_skipped() -> None:
    with forge_server("gitea") as forge:
        forge.open(1, "refs/pull/1/head", "1" * 40)
        forge.pulls[2] = None
        forge.open(3, "change", "3" * 40)
        assert [(one.number, one.is_fork) for one in client_of(forge).open_pull_requests()] == [(1, True), (3, False)]


def test_a_repeated_pending_status_is_no_error_on_gitlab() -> None:
    with forge_server("gitlab") as forge:
        forge.open(1, "change", "1" * 40)
        client = client_of(forge)
        (pull,) = client.open_pull_requests()
        for description in ("first", "second"):
            client.post_status("main/plan", CommitStatus(pull.commit, Outcome.WAITING, description))
        assert forge.statuses[pull.commit]["description"] == "first"


@pytest.mark.parametrize(
    ("code", "headers", "message", "seconds"),
    [
        (429, {"Retry-After": "120"}, "Retry later", 120),
        (403, {"X-RateLimit-Remaining": "0"}, "API rate limit exceeded", 3600),
        (403, {"X-RateLimit-Remaining": "4000"}, "You have exceeded a secondary rate limit.", 60),
    ],
)
def test_git_host_rate_limit_error_says_how_long_to_wait(code, headers, message, seconds) -> None:
    with forge_server("github") as forge:
        forge.failures = [(code, {**headers, "X-RateLimit-Reset": str(int(time.time()) + 86400)}, message)]
        with pytest.raises(RateLimited) as limited:
            client_of(forge).open_pull_requests()
        assert (limited.value.seconds, limited.value.retry) == (seconds, Retry.LATER)


def test_server_errors_and_unreadable_responses_of_a_git_host_raise_errors() -> None:
    with forge_server("github") as forge:
        client = client_of(forge)
        forge.failures = [(500, {}, "Server Error"), (200, {}, "not a list")]
        for message in ("HTTP 500", "cannot read the response of the git hosting service"):
            with pytest.raises(StackdError, match=message):
                client.open_pull_requests()


def test_an_unreachable_repository_leaves_the_status_pending_and_hides_the_cause() -> None:
    report = error_report(StackdError("source.git.failed", "git fetch: 10.0.0.7 refused"))
    assert (report.outcome, "10.0.0.7" in repr(report)) == (Outcome.WAITING, False)


def test_text_in_a_pull_request_comment_cannot_escape_its_code_block_or_reveal_a_node_name() -> None:
    report = PlanReport(Outcome.DONE, "Plan", ("a\n```\n@all", "on worker1"))
    assert comment_text("M", "ops", report, ["worker1"]).endswith("\n````diff\na ``` @all\non a node\n````")


async def with_pull_request(manager, forge):
    """Return a source with the open pull request 1, and a function that updates its plan."""
    credentials = seal_credentials(Credentials(token=TOKEN), "main", manager.key)
    source = await PlannedSource(manager).add(f"{forge.address}/acme/old.git", credentials=credentials)
    await source.push(
        {".stackd.yaml": f"{{pull_requests: {{plan: comment}}, commit_status: {{forge: {forge.kind}}}}}", "shop.yaml": app()}
    )
    forge.open(1, "change", await source.branch("refs/heads/change", {"shop.yaml": app("app:2")}))
    plans = PullRequestPlans(manager.writer, manager.key, VirtualClock(), source.planner, lambda *_: None, at_once)
    return source, lambda: plans.update(manager.view.sources["main"], manager.view.source_statuses["main"].outlets)


def test_plan_joins_the_pipeline_of_a_merge_request_and_never_creates_one() -> None:
    async def story(manager) -> None:
        _, update = await with_pull_request(manager, forge)
        forge.pipelines[1] = None
        await update()
        assert (forge.statuses, forge.writes) == ({}, 1)
        forge.pipelines[1] = {"id": 77, "sha": "7" * 40}  # a merged-results pipeline has its own commit
        await update()
        assert {commit: one["pipeline_id"] for commit, one in forge.statuses.items()} == {"7" * 40: 77}

    with forge_server("gitlab") as forge:
        play(story)


def test_entry_of_a_merge_queue_gets_the_status_of_its_own_plan_and_no_comment() -> None:
    async def story(manager) -> None:
        source, update = await with_pull_request(manager, forge)
        ref = "refs/heads/gh-readonly-queue/main/pr-1-abc"
        forge.queue[ref] = await source.branch(ref, {"blog.yaml": app()})
        await update()
        assert (forge.statuses[forge.queue[ref]]["description"].endswith("1 to create"), forge.writes) == (True, 1)

    with forge_server("github") as forge:
        play(story)


def test_change_of_the_cluster_updates_the_plan_without_fetching_the_pull_request() -> None:
    async def story(manager) -> None:
        source, update = await with_pull_request(manager, forge)
        await update()
        source.branches.clear()
        await manager.submit(ScaleService(name="shop_web", replicas=3, principal=ANN.principal, override=True))
        await update()
        assert "3 -> 1" in forge.comments[1][1]["body"]

    with forge_server("gitea") as forge:
        play(story)


def test_comment_that_is_too_long_for_a_forge_counts_the_lines_that_it_leaves_out() -> None:
    lines = tuple(f"environment.NAME_{number}: (unset) -> (hidden)" for number in range(5000))
    text = comment_text("", "main", PlanReport(Outcome.DONE, "1 to update", lines), ())
    shown = text.count("environment.NAME_")
    assert len(text) < 65_536
    assert f"and {len(lines) - shown} more lines" in text


def test_controller_plans_an_open_pull_request_by_itself() -> None:
    async def story(manager) -> None:
        credentials = seal_credentials(Credentials(token=TOKEN), "main", manager.key)
        source = await PlannedSource(manager).add(f"{forge.address}/acme/old.git", credentials=credentials)
        await source.push({".stackd.yaml": "{pull_requests: {plan: status}, commit_status: {forge: github}}", "a.yaml": app()})
        commit = await source.branch("refs/heads/change", {"a.yaml": app("app:2")})
        forge.open(3, "change", commit)
        plans = PullRequestPlans(manager.writer, manager.key, VirtualClock(), source.planner, lambda *_: None, at_once)
        running = asyncio.create_task(plans.controller.run())
        await asyncio.sleep(10)
        running.cancel()
        assert forge.statuses[commit]["state"] == "success"

    with forge_server("github") as forge:
        play(story)


async def with_many_pull_requests(manager, forge):
    source, update = await with_pull_request(manager, forge)
    for number in range(2, 9):
        branch = f"change-{number}"
        forge.open(number, branch, await source.branch(f"refs/heads/{branch}", {"shop.yaml": app(f"app:{number + 1}")}))
    forge.page_size = 50
    return update


def answered(forge) -> list[tuple[str, str, int]]:
    """Return and forget the requests so far, without the redirects from the repository's old name."""
    requests, forge.requests = forge.requests, []
    return [request for request in requests if request[2] != 301]


@pytest.mark.parametrize(
    ("kind", "codes"), [("github", [304, 304, 304]), ("gitlab", [304, 304, 304, 200]), ("gitea", [200, 200])]
)
def test_idle_pull_requests_cost_a_fixed_number_of_requests(kind: str, codes: list[int]) -> None:
    async def story(manager) -> None:
        update = await with_many_pull_requests(manager, forge)
        await update()
        assert len(forge.statuses) == 8
        answered(forge)
        await update()
        assert [code for _, _, code in answered(forge)] == codes

    with forge_server(kind) as forge:
        play(story)


def test_new_pipeline_of_an_idle_merge_request_gets_the_status_at_the_next_poll_or_else_in_turn() -> None:
    async def story(manager) -> None:
        update = await with_many_pull_requests(manager, forge)
        await update()
        forge.pipelines[8] = {"id": 88, "sha": "8" * 40}
        forge.pipelines[5] = {"id": 55, "sha": "5" * 40, "ref": "not-recognized"}
        await update()
        assert (forge.statuses["8" * 40]["pipeline_id"], "5" * 40 in forge.statuses) == (88, False)
        for _ in range(4):
            await update()
        assert forge.statuses["5" * 40]["pipeline_id"] == 55

    with forge_server("gitlab") as forge:
        play(story)


def test_token_without_rights_retries_a_few_pull_requests_per_poll_and_all_once_it_has_them() -> None:
    async def story(manager) -> None:
        update = await with_many_pull_requests(manager, forge)
        forge.may_comment = False
        for expected in (8, 3):
            with pytest.raises(StackdError, match="lacks a scope"):
                await update()
            assert [code for _, _, code in answered(forge)].count(403) == expected
        forge.may_comment = True
        await update()
        assert len(forge.statuses) == 8

    with forge_server("github") as forge:
        play(story)


def test_pull_request_on_a_new_page_is_found_behind_an_unchanged_one(monkeypatch) -> None:
    monkeypatch.setattr(pull_requests, "PAGE_SIZE", 1)
    with forge_server("github") as forge:
        client = client_of(forge)
        for number in (1, 2):
            forge.open(number, "change", str(number) * 40)
            assert len(client.open_pull_requests()) == number


def test_status_with_an_emoji_reaches_github() -> None:
    with forge_server("github") as forge:
        client_of(forge).post_status("main", CommitStatus("1" * 40, Outcome.FAILED, 'unknown key "\N{ROCKET}ü"'))
        assert forge.statuses["1" * 40]["description"] == 'unknown key "\N{REPLACEMENT CHARACTER}ü"'


def test_pull_request_that_passes_is_fetched_again_only_after_hours() -> None:
    async def story(manager) -> None:
        source, update = await with_pull_request(manager, forge)
        await update()
        with mock.patch.object(source.planner.previews, "read", wraps=source.planner.previews.read) as read:
            for seconds, fetches in ((16 * 60, 0), (6 * 3600, 1)):
                with mock.patch.object(VirtualClock, "now", return_value=VirtualClock().now() + seconds * SECOND):
                    await update()
                assert read.call_count == fetches

    with forge_server("github") as forge:
        play(story)
