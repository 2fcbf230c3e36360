"""A failed release returns as a whole, except for the services whose data it has opened."""

import asyncio
import json

import pytest
from msgspec.structs import replace

from stackd.engine.admit.inputs import ReportTasks
from stackd.engine.state.task_state import TaskState
from tests.support.builders.live_manager import NODE
from tests.support.builders.whole_release import DATA, JOB, MIGRATED, PAUSES, PUBLISHED, images, release, stack

pytestmark = pytest.mark.slow


@pytest.mark.parametrize("how", ["commit", "sync"])
def test_failed_release_returns_as_a_whole(tell, how):
    async def story(team):
        await team.push(shop=stack(web="app:1", worker="app:1", mailer="app:1"))
        error = await release(team, stack(web="bad", worker="app:2", cache="app:2"), 6, how)
        assert images(team) == {"web": "app:1", "worker": "app:1", "mailer": "app:1"}
        assert "still on" not in error
        assert "stackd rollback shop" not in error + await team.run("status")
        await release(team, stack(web="app:3", worker="app:3"), 0)
        assert images(team) == {"web": "app:3", "worker": "app:3"}

    tell(story)


def test_status_names_the_commit_to_which_a_stack_of_one_service_has_returned(tell):
    async def story(team):
        async def shown():
            stacks = json.loads(await team.run("status -o json"))["stacks"]
            return next(stack["revision"] for stack in stacks if stack["name"] == "shop")

        await team.push(shop=stack(web="app:1"))
        good = await shown()
        await release(team, stack(web="bad"), 6)
        assert await shown() == good
        await release(team, stack(web="app:1"), 0)
        assert await shown() == good

    tell(story)


@pytest.mark.parametrize("how", ["commit", "sync"])
@pytest.mark.parametrize(
    ("settings", "top", "number"),
    [("on_failure: keep", {}, 4), ("", {"on_failure": "keep"}, 3)],
    ids=["settings", "stack file"],
)
def test_service_that_is_left_behind_is_named_with_the_command_that_returns_it(tell, settings, top, number, how):
    async def story(team):
        await team.push(shop=stack(top, web="app:1", worker="app:1"))
        error = await release(team, stack(top, web="bad", worker="app:2"), 6, how)
        assert images(team) == {"web": "app:1", "worker": "app:2"}
        for text in (error, await team.run("status")):
            assert f"still on the failed release {number}: shop_worker" in text
            assert "`stackd rollback shop`" in text
        await team.run("rollback shop --yes", 0)
        assert images(team) == {"web": "app:1", "worker": "app:1"}
        assert "still on" not in await team.run("status")

    tell(story, settings)


def test_service_whose_data_was_opened_stays_until_a_user_rolls_back(tell):
    async def story(team):
        await team.push(shop=stack(web="app:1", worker="app:1", db=("db:1", DATA)))
        error = await release(team, stack(web=("bad", PUBLISHED), worker="app:2", db=("db:2", DATA)), 6)
        assert images(team) == {"web": "app:1", "worker": "app:1", "db": "db:2"}
        for text in (error, await team.run("status")):
            assert "which may have changed their volumes: shop_db" in text
            assert "`stackd rollback shop`" in text

        await release(team, stack(web="app:1", worker="bad", db=("db:2", DATA)), 6)
        assert images(team) == {"web": "app:1", "worker": "app:1", "db": "db:2"}
        await team.run("rollback shop --yes", 0)
        assert images(team) == {"web": "app:1", "worker": "app:1", "db": "db:1"}

    tell(story)


@pytest.mark.parametrize(
    "keys",
    [{"volumes": ["data:/var/log/nginx"]}, DATA | {"x-stackd": {"volumes": {"shared": ["/srv"]}}}],
    ids=["logs", "shared"],
)
def test_mount_that_two_versions_can_share_prevents_no_return(tell, keys):
    async def story(team):
        await team.push(shop=stack(web="app:1", worker=("app:1", keys)))
        await release(team, stack(web="bad", worker=("app:2", keys)), 6)
        assert images(team) == {"web": "app:1", "worker": "app:1"}

    tell(story)


@pytest.mark.parametrize("keys", [DATA, PAUSES], ids=["data", "pause"])
def test_nothing_is_reverted_if_the_failed_service_stays(tell, keys):
    async def story(team):
        await team.push(shop=stack(web=("app:1", keys), worker="app:1"))
        error = await release(team, stack(web=("bad", keys), worker="app:2"), 5)
        assert images(team) == {"web": "bad", "worker": "app:2"}
        assert all(word in error for word in ("shop_web", "shop_worker", "`stackd rollback shop`"))
        assert error.count("`stackd rollback shop`") == 1

    tell(story)


def test_explicit_revert_also_returns_a_service_with_data(tell):
    async def story(team):
        await team.push(shop=stack(web=("app:1", DATA), worker="app:1"))
        await release(team, stack(web=("bad", DATA), worker="app:2"), 6)
        assert images(team) == {"web": "app:1", "worker": "app:1"}

    tell(story, "on_failure: revert")


def test_service_with_data_returns_if_its_turn_never_came(tell):
    async def story(team):
        web = DATA | MIGRATED
        await team.push(shop=stack(migrate=("migration:1", JOB), web=("app:1", web), worker="app:1"))
        error = await release(team, stack(migrate=("bad", JOB), web=("app:2", web), worker="app:2"), 6)
        assert images(team) == {"web": "app:1", "worker": "app:1"}
        assert "still on" not in error
        assert "has completed" not in error
        assert (await team.read("status shop"))["stacks"][0]["health"] == "healthy"

    tell(story)


def test_data_that_an_earlier_failed_release_has_opened_gets_no_old_code(tell):
    async def story(team):
        waits = {"depends_on": {"worker": {"condition": "service_healthy"}}}
        await team.push(shop=stack(worker="app:1", db=("db:1", DATA | waits)))
        await release(team, stack(worker="app:1", db=("bad", DATA | waits)), 5)
        team.manager.broken.add("app:3")
        await release(team, stack(worker="app:3", db=("db:3", DATA | waits)), None)
        assert images(team)["db"] != "db:1"

    tell(story)


def test_renamed_service_is_not_restored_on_the_data_of_its_successor(tell):
    async def story(team):
        await team.push(shop=stack(web="app:1", db=("db:1", DATA)))
        healthy = {"depends_on": {"postgres": {"condition": "service_healthy"}}}
        await release(team, stack(web=("bad", healthy), postgres=("db:2", DATA)), 6)
        assert images(team) == {"web": "app:1", "postgres": "db:2"}

    tell(story)


@pytest.mark.parametrize("database", ["db:1", "db:2"])
def test_completed_migration_is_named_and_no_version_of_it_runs_again(tell, database):
    async def story(team):
        def files(version, web, db):
            return stack(
                migrate=(version.replace("app", "migration"), JOB),
                web=(web, MIGRATED | PUBLISHED),
                worker=(version, MIGRATED),
                db=(db, DATA),
            )

        await team.push(shop=files("app:1", "app:1", "db:1"))
        error = await release(team, files("app:2", "bad", database), 6)
        assert images(team) == {"web": "app:1", "worker": "app:1", "db": database}
        assert "shop_migrate has completed, and is not undone" in error
        view = team.manager.view
        runs = view.tasks_of_service(view.service_named("shop_migrate").id)
        last = max(runs, key=lambda task: task.version)
        assert view.specs[last.spec].spec.container.image == "migration:2"
        assert view.status_of(last.id).state is TaskState.COMPLETE

    tell(story)


@pytest.mark.parametrize(("blog", "image"), [({}, "app:1"), ({"on_failure": "keep"}, "app:2")], ids=["default", "keep"])
def test_other_stack_of_the_group_returns_unless_it_keeps_failures(tell, blog, image):
    async def story(team):
        await team.push(shop=stack(web="app:1"), blog=stack(blog, web="app:1"))
        await team.push(shop=stack(web="bad"), blog=stack(blog, web="app:2"), wiki=stack(web="app:2"))
        assert [images(team, name)["web"] for name in ("shop", "blog", "wiki")] == ["app:1", image, "app:2"]
        await team.push(shop=stack(web="app:3"))
        assert [images(team, name)["web"] for name in ("shop", "blog")] == ["app:3", "app:2"]

    tell(story, "revert_group: all")


def test_failure_of_a_new_stack_or_of_one_that_pauses_reverts_nothing(tell):
    async def story(team):
        await team.push(shop=stack(web="app:1"))
        await team.push(shop=stack(web="app:2"), blog=stack(web=("bad", PAUSES)), wiki=stack(web="bad"))
        assert [images(team, name)["web"] for name in ("shop", "blog", "wiki")] == ["app:2", "bad", "bad"]

    tell(story, "revert_group: all")


@pytest.mark.parametrize(("option", "worker"), [("", "app:1"), ("--on-failure keep", "app:2")])
def test_apply_reverts_unless_its_option_says_otherwise(tell, tmp_path, option, worker):
    async def story(team):
        file = tmp_path / "wiki.yaml"
        file.write_text(stack(web="app:1", worker="app:1", db=("db:1", DATA)))
        await team.run(f"apply -f {file}", 0)
        file.write_text(stack(web=("bad", PUBLISHED), worker="app:2", db=("db:2", DATA)))
        error = (await team.run(f"apply -f {file} {option}", 6)).partition("error")[2]
        await asyncio.sleep(60)
        assert images(team, "wiki") == {"web": "app:1", "worker": worker, "db": "db:2"}
        for text in (error, await team.run("status")):
            assert "their volumes: wiki_db" in text
            assert ("wiki_worker" in text) == (worker == "app:2")
            assert "`stackd rollback wiki`" in text
        await team.run("rollback wiki --yes", 0)
        assert images(team, "wiki") == {"web": "app:1", "worker": "app:1", "db": "db:1"}
        assert "wiki_db" not in await team.run("status")

    tell(story)


def test_status_reports_the_revert_of_an_applied_stack_until_its_next_deployment(tell, tmp_path):
    async def story(team):
        file = tmp_path / "wiki.yaml"
        for image, code in (("app:1", 0), ("bad", 6), ("app:1", 0)):
            file.write_text(stack(web=image))
            await team.run(f"apply -f {file}", code)
            status = await team.run("status")
            assert ("release 2 of wiki was rolled back" in status) == ("no such table" in status) == (image == "bad"), status

    tell(story)


@pytest.mark.parametrize(("top", "offers_rollback"), [({}, False), ({"on_failure": "keep"}, True)])
def test_rollback_is_not_offered_for_a_release_that_will_return_by_itself(tell, top, offers_rollback):
    """The hint would stay in a pipeline's log, and after the revert it would go back one release too far."""
    retried = {"deploy": {"mode": "replicated-job", "restart_policy": {"max_attempts": 1, "delay": "30s"}}}

    async def story(team):
        await team.push(shop=stack(top, migrate=("migration:1", retried), web=("app:1", MIGRATED)))
        await team.push(shop=stack(top, migrate=("endless", retried), web=("app:2", MIGRATED)))
        statuses = (team.manager.view.status_of(task.id) for task in team.manager.tasks("shop_migrate"))
        (attempt,) = (status for status in statuses if status.state is TaskState.RUNNING)
        await team.manager.submit(ReportTasks(node_id=NODE, statuses=(replace(attempt, state=TaskState.FAILED),)))
        await asyncio.sleep(5)
        status = await team.run("why shop")
        assert "stackd logs shop_migrate" in status
        assert ("stackd rollback shop" in status) == offers_rollback

    tell(story)


def test_anonymous_volume_of_a_service_that_stays_does_not_hold_back_one_with_a_tmpfs(tell):
    top = {"dialect": "compose"}
    anonymous, scratch = {"volumes": ["/srv"]}, {"volumes": [{"type": "tmpfs", "target": "/tmp"}]}

    async def story(team):
        await team.push(shop=stack(top, web="app:1", worker=("app:1", scratch), db=("db:1", anonymous)))
        await release(team, stack(top, web=("bad", PUBLISHED), worker=("app:2", scratch), db=("db:2", anonymous)), 6)
        assert images(team) == {"web": "app:1", "worker": "app:1", "db": "db:2"}

    tell(story)


@pytest.mark.parametrize("command", ["rollback --yes", "rollback shop --yes"])
def test_a_plain_rollback_stops_at_a_complete_revert_and_finishes_a_partial_one(tell, command):
    async def story(team):
        for version in (1, 2):
            await team.push(shop=stack(web=(f"app:{version}", PUBLISHED), db=("db:1", DATA)))
        await release(team, stack(web=("bad", PUBLISHED), db=("db:1", DATA)), 6)
        history = await team.read("history")
        assert "--to RELEASE" in await team.run(command, 0)
        assert await team.read("history") == history
        assert images(team) == {"web": "app:2", "db": "db:1"}

        await release(team, stack(web=("bad", PUBLISHED), db=("db:2", DATA)), 6)
        assert images(team) == {"web": "app:2", "db": "db:2"}
        assert "shop_db starts on data that a later version has opened" in await team.run("rollback shop --yes", 0)
        assert images(team) == {"web": "app:2", "db": "db:1"}

    tell(story)


@pytest.mark.parametrize("command", ["rollback --yes", "rollback shop --yes"])
def test_a_plain_rollback_goes_on_once_a_commit_has_asked_for_the_reverted_version(tell, command):
    async def story(team):
        for version in (1, 2):
            await team.push(shop=stack(web=f"app:{version}"))
        await release(team, stack(web="bad"), 6)
        await release(team, stack(web="app:2"), 0)
        assert "Nothing to roll back" not in await team.run(command, 0)
        assert images(team) == {"web": "app:1"}

    tell(story)
