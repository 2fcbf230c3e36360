"""A commit's result says what it has removed, which warnings it has brought, and what has failed."""

import asyncio

from stackd.base.errors import Problem
from stackd.base.time import Instant
from stackd.engine.state.status import SourceStatus
from stackd.engine.state.values.pending_changes import SyncProgress
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.notify.pending import statuses_due
from stackd.manager.sources.new_warnings import with_new_warnings
from tests.support.builders.planned_source import app
from tests.support.builders.team import ROLLS_BACK
from tests.unit.manager.auth.stack_limits_support import CI

DESKTOP = "environment: {URL: 'http://host.docker.internal'}"
WORKER = "  worker: {image: 'app:1'}\n"


def status_text(team):
    view = team.manager.view
    ((status, _),) = statuses_due(view, view.sources.get("main"), (), view.now)
    return status.description


def test_result_names_removed_stacks_and_services(tell):
    async def story(team):
        await team.push(shop=app() + WORKER, wiki=app())
        commit = await team.push(shop=app(), wiki=None)
        said = "the stack wiki (wiki_web), shop_worker"
        assert f"Removed {said}." in await team.wait(commit, 0)
        assert f"Removed {said}." in await team.run("sync main --wait", 0)
        assert said in status_text(team)
        limited = await team.wait(commit, 0, user=CI)
        assert "shop_worker" in limited
        assert "wiki" not in limited
        assert "Removed" not in await team.wait(await team.push(shop=app("app:2")), 0)

    tell(story)


def test_warning_belongs_only_to_the_commit_that_has_brought_it(tell):
    async def story(team):
        commit = await team.push(blog=app("app:2", DESKTOP))
        assert (await team.run("sync main --wait", 0)).count("uses host.docker.internal") == 1
        assert "new warnings" in status_text(team)
        assert "host.docker.internal" not in status_text(team)
        assert "host.docker.internal" not in await team.wait(commit, 0, user=CI)
        later = await team.push(blog="# a comment moves the line\n" + app("app:3", DESKTOP))
        assert "warning" not in await team.wait(later, 0)
        assert status_text(team) == "all services have converged"
        assert "host.docker.internal" in await team.wait(commit, 0)

    tell(story)


def test_warning_is_new_also_if_the_first_commit_of_its_source_did_not_load():
    warning = Problem("spec.variable.unset", "X is not set", severity="warning")
    broken = SourceSnapshot("aaaa", problems=(Problem("spec.file.missing", "no such file"),))
    first = SourceStatus(name="main", at=Instant(0), seen="aaaa", progress=with_new_warnings(SyncProgress(), None, broken, ()))
    (new,) = with_new_warnings(SyncProgress(), first, SourceSnapshot("bbbb"), [warning]).new_warnings
    assert new.commit == "bbbb"


def test_failure_without_a_task_names_its_own_stack(tell):
    async def story(team):
        nowhere = "deploy: {placement: {constraints: [node.labels.none == here]}}, x-stackd: {update: {progress_deadline: 20s}}"
        commit = await team.push(blog=app("app:2"), shop=app("app:2", nowhere))
        output = await team.wait(commit, 6)
        assert "shop_web" in output
        assert "stackd history shop" in output

    tell(story, "on_failure: revert")


def test_history_calls_a_commit_refused_whose_only_change_was_skipped(tell):
    async def story(team):
        refused = await team.push(blog=app("app:2", "secrets: [token]") + "secrets: {token: {external: true}}\n")
        other = await team.push(shop=app("app:2"))
        readme = await team.push()
        results = {row["commit"]: row["result"] for row in (await team.read("history"))["items"]}
        assert [results[commit] for commit in (refused, other, readme)] == ["refused", "converged", "converged"]

    tell(story, "on_error: skip-stack")


def test_failure_names_the_secret_that_was_rolled_back(tell, tmp_path):
    def release(image):
        return app(image, f"secrets: [token], {ROLLS_BACK}") + "secrets: {token: {external: true}}\n"

    async def story(team):
        value = tmp_path / "value"
        value.write_text("right")
        await team.run(f"secret create token {value}", 0)
        await team.push(shop=release("app:1"))
        value.write_text("mistyped")
        await team.run(f"secret update token {value} --detach", 0)
        await team.run("service rollback shop_web --override")
        await asyncio.sleep(60)
        output = " ".join((await team.wait(await team.push(shop=release("bad")), 6)).split())
        assert "the value of the secret token that was rolled back" in output
        assert "stackd secret update token" in output
        assert "mistyped" not in output

    tell(story)


def test_commit_that_returns_from_a_waiting_change_to_a_rejected_version_fails(tell):
    async def story(team):
        nowhere = "deploy: {placement: {constraints: [node.labels.none == here]}}, x-stackd: {update: {progress_deadline: 20s}}"
        rejected = app("app:2", nowhere)
        await team.wait(await team.push(shop=rejected), 6)
        await team.push(shop=app("app:3"), **{".stackd": "stacks: {shop: {approval: manual}}"})
        await team.wait(await team.push(shop=rejected), 6)
        await team.wait(await team.push(blog=app("app:2")), 0)

    tell(story)
