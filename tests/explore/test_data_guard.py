"""No automatic return starts old code on data that a later version has written. The simulated hosts know who has started."""

import asyncio
import json

import pytest

from stackd.engine.state.volumes.service_data import ServiceData
from tests.explore.data_guard_support import MOUNTS, NAMED_MOUNTS, NOWHERE, PATH, play
from tests.explore.run import Step
from tests.explore.search import replay, simulation
from tests.explore.shapes import shape_named
from tests.support.builders.whole_release import JOB, PUBLISHED

FAILED = 5
REVERTED = 6


async def convert_and_crash(shop):
    assert (await shop.apply(web="app:1", db=shop.db("db:1"))).exit_code == 0
    assert (await shop.apply(web="app:1", db=shop.db("db:2-crashes"))).exit_code == FAILED


@pytest.mark.parametrize("dialect", ["compose", "swarm"])
@pytest.mark.parametrize("kind", NAMED_MOUNTS)
def test_the_old_version_stays_away_if_the_next_release_finds_no_node(kind, dialect):
    async def story(shop):
        await convert_and_crash(shop)
        assert (await shop.apply(web="app:1", db=shop.db("db:3", **NOWHERE))).exit_code == FAILED
        assert "db:1" not in shop.starts_since("db:2-crashes")

    play(story, kind, dialect)


SECOND_COMMITS = {
    "removed": lambda shop: {"web": "app:2-crashes"},
    "unmounted": lambda shop: {"web": "app:2-crashes", "db": "db:3"},
    "unmounted and failing": lambda shop: {"web": "app:1", "db": "db:3-crashes"},
    "renamed": lambda shop: {"web": "app:1", "postgres": shop.db("db:3-missing")},
}


@pytest.mark.parametrize("kind", NAMED_MOUNTS)
@pytest.mark.parametrize("change", SECOND_COMMITS)
def test_the_old_version_stays_away_after_a_second_failed_commit(change, kind):
    async def story(shop):
        await convert_and_crash(shop)
        command = await shop.apply(**SECOND_COMMITS[change](shop))
        assert command.exit_code in (FAILED, REVERTED), command.output
        assert "db:1" not in shop.starts_since("db:2-crashes")
        assert "app:1" in shop.images()

    play(story, kind)


@pytest.mark.parametrize("kind", NAMED_MOUNTS)
@pytest.mark.parametrize("change", SECOND_COMMITS)
def test_the_old_version_returns_from_the_same_commit_if_nothing_was_written(change, kind):
    async def story(shop):
        await shop.apply(web="app:1", db=shop.db("db:1"))
        command = await shop.apply(**SECOND_COMMITS[change](shop))
        assert command.exit_code == REVERTED, command.output
        assert shop.images() == ["app:1", "db:1"]

    play(story, kind)


@pytest.mark.parametrize("kind", NAMED_MOUNTS)
@pytest.mark.parametrize("image", ["db:1", "db:2", "db:2-missing"])
def test_a_database_that_has_moved_to_its_own_stack_never_runs_twice(image, kind):
    async def story(shop):
        await shop.apply(web="app:1", db=shop.db("db:1"))
        command = await shop.apply_stacks({"shop": {"web": "app:2-crashes"}, "store": {"db": shop.db(image)}})
        assert command.exit_code in (FAILED, REVERTED), command.output
        assert shop.simulated.view.service_named("store_db") is not None
        assert [process.service for process in shop.processes() if process.service != "store_db"] == ["shop_web"]
        assert "app:1" in shop.images()

    play(story, kind)


@pytest.mark.parametrize("kind", MOUNTS)
def test_a_version_that_a_person_has_started_is_the_last_writer(kind):
    async def story(shop):
        await convert_and_crash(shop)
        command = await shop.run("rollback", "shop", "--yes")
        assert command.exit_code == 0
        assert "shop_db starts on data that a later version has opened" in " ".join(command.output.split())
        await asyncio.sleep(20)
        assert (await shop.apply(web="app:2", db=shop.db("db:3-missing"))).exit_code == REVERTED
        assert shop.images() == ["app:1", "db:1"]

    play(story, kind)


def test_a_sidecar_a_completed_job_and_a_command_block_no_revert():
    async def story(shop):
        sidecar = shop.db("tool:1")
        await shop.apply(web="app:1", db=shop.db("db:1"), backup=sidecar, chown=shop.db("tool:1-completes", **JOB))
        await shop.run("run", "--detach", "shop_db", "true")
        await shop.run("restart", "shop_backup")
        command = await shop.apply(web="app:2-crashes", backup=sidecar, chown=shop.db("tool:2-completes", **JOB))
        assert command.exit_code == REVERTED, command.output
        assert shop.started.count("tool:1") == 2
        assert "tool:2-completes" in shop.started
        assert sorted(process.container.image for process in shop.processes()) == ["app:1", "db:1", "db:1", "tool:1"]

    play(story)


def test_applications_that_share_a_folder_return_independently():
    async def story(shop):
        site = {"web": {"image": "app:1", **PUBLISHED}, "db": shop.db("db:1")}
        await shop.apply_stacks({"shop": site, "media": {"player": shop.db("tool:1")}})
        stacks = {"shop": {"web": {"image": "app:2-crashes", **PUBLISHED}}, "media": {"player": shop.db("tool:2")}}
        assert (await shop.apply_stacks(stacks)).exit_code == REVERTED
        assert shop.images() == ["app:1", "db:1", "tool:2"]

    play(story, "host folder")


@pytest.mark.parametrize(
    ("keys", "options"),
    [
        ({"deploy": {"update_config": {"failure_action": "rollback"}}}, ()),
        ({}, ("--on-failure", "revert")),
    ],
)
def test_a_key_that_asks_for_the_return_is_obeyed(keys, options):
    async def story(shop):
        await shop.apply(db=shop.db("db:1", **keys))
        assert (await shop.apply(*options, db=shop.db("db:2-crashes", **keys))).exit_code == REVERTED
        assert shop.images() == ["db:1"]

    play(story)


SCENARIOS = (
    "files-nfs crash unplaceable",
    "files-nfs crash scale-up",
    "files-folder crash unplaceable",
    "rearranged-volume database-crash database-removed",
    "rearranged-nfs database-crash database-unmounted",
    "rearranged-folder database-moved",
    "rearranged-nested database-widened-crash",
)


class NoData(ServiceData):
    @classmethod
    def of(cls, *_):
        return cls()


@pytest.mark.parametrize("scenario", SCENARIOS)
def test_the_search_finds_old_code_on_newer_data_only_without_the_guard(scenario, monkeypatch):
    assert replay(scenario) == {}
    monkeypatch.setattr("stackd.engine.slots.volumes.data_guard.ServiceData", NoData)
    assert any(rule.startswith("7: ") for rule in replay(scenario))


def test_a_new_replica_joins_the_old_version_that_still_serves_the_same_files():
    with simulation(shape_named("files-nfs"), seed=1) as (run, advance):
        advance(run.play(map(Step, ("scale-up", "crash", "scale-up"))))
        advance(run.settle())
        assert [process.build.number for process in run.serving()] == [0, 0]
        assert run.violations == {}


def with_uploads(shop, image, **keys):
    return shop.db(image, **keys) | {"volumes": [shop.mount.replace(PATH, "/app/uploads")]}


@pytest.mark.parametrize(
    ("kind", "nodes", "deploy"),
    [
        ("volume", 1, {"replicas": 2}),
        ("host folder", 1, {"replicas": 2}),
        ("host folder", 3, {"replicas": 2}),
        ("file server", 3, {"replicas": 2}),
        ("file server", 2, {"mode": "global"}),
    ],
)
def test_a_stop_and_a_start_bring_back_the_replica_that_a_paused_update_has_not_reached(kind, nodes, deploy):
    async def story(shop):
        await shop.apply(web=with_uploads(shop, "app:1", deploy=deploy))
        assert (await shop.apply(web=with_uploads(shop, "app:2-crashes", deploy=deploy))).exit_code == FAILED
        for _ in range(2):
            assert shop.images().count("app:1") == 1
            assert (await shop.run("stop", "shop")).exit_code == 0
            assert shop.images() == []
            await shop.run("start", "shop", "--detach")
            await asyncio.sleep(40)
        assert shop.images().count("app:1") == 1

    play(story, kind, "", nodes)


@pytest.mark.parametrize("kind", ["volume", "host folder", "file server"])
def test_the_old_version_stays_away_from_shared_files_that_a_release_has_opened_after_the_stop(kind):
    async def story(shop):
        for image in ("app:1", "app:2-crashes"):
            await shop.apply(web=with_uploads(shop, image, deploy={"replicas": 2}))
        assert (await shop.run("stop", "shop")).exit_code == 0
        await shop.apply("--detach", web=with_uploads(shop, "app:3-crashes", deploy={"replicas": 2}))
        await shop.run("start", "shop", "--detach")
        await asyncio.sleep(60)
        assert "app:1" not in shop.starts_since("app:3-crashes")

    play(story, kind, "")


# Rollbacks by hand


async def revert_third_version(shop):
    for version in (1, 2):
        await shop.apply(web=f"app:{version}", db=shop.db(f"db:{version}"))
    assert (await shop.apply(web="app:3", db=shop.db("db:3-missing"))).exit_code == REVERTED


def test_a_plain_rollback_after_a_complete_revert_changes_nothing():
    async def story(shop):
        await revert_third_version(shop)
        releases = shop.simulated.view.stored_releases("shop")
        for _ in range(2):
            command = await shop.run("rollback", "shop", "--yes")
            assert command.exit_code == 0
            assert "stackd rollback shop --to RELEASE" in command.output
        assert json.loads((await shop.run("rollback", "shop", "--dry-run", "-o", "json")).output)["changes"] == []
        assert shop.simulated.view.stored_releases("shop") == releases
        assert shop.images() == ["app:2", "db:2"]

        command = await shop.run("rollback", "shop", "--to", "1", "--yes")
        assert command.output.index("shop_db starts on data that a later") < command.output.index("Returned shop")
        assert shop.images() == ["app:1", "db:1"]

    play(story)


def test_repeated_rollbacks_and_the_undoing_of_a_manual_change_go_on_after_a_revert():
    async def story(shop):
        await revert_third_version(shop)
        await shop.run("service", "update", "shop_web", "--image", "app:9")
        assert (await shop.run("rollback", "shop", "--yes")).exit_code == 0
        assert shop.images() == ["app:2", "db:2"]
        await shop.apply(web="app:4", db=shop.db("db:2"))
        for expected in (["app:2", "db:2"], ["app:1", "db:1"]):
            assert (await shop.run("rollback", "shop", "--yes")).exit_code == 0
            assert shop.images() == expected

    play(story)


def test_a_rollback_warns_only_if_older_code_starts_on_later_data():
    async def story(shop):
        await shop.apply(web="app:1", db=shop.db("db:1"))
        await shop.apply(web="app:1", db=shop.db("db:2"))
        await shop.apply(web="app:2", db=shop.db("db:2"))
        steps = [
            ("rollback shop --yes", False),
            ("rollback shop --to 1 --yes", True),
            ("rollback shop --to 3 --yes", False),
            ("service rollback shop_web", False),
            ("service rollback shop_db", True),
        ]
        for line, warns in steps:
            command = await shop.run(*line.split())
            assert command.exit_code == 0
            assert ("a later version has opened (shop_data)" in " ".join(command.output.split())) is warns, line
            await asyncio.sleep(10)

    play(story)


@pytest.mark.parametrize("arguments", [("app",), ("--source", "production")])
def test_the_warning_names_the_snapshot_from_before_the_later_version(arguments):
    with simulation(shape_named("migrated"), seed=1) as (run, advance):
        advance(run.play([Step("good")]))
        advance(run.settle())
        command = advance(run.stackd("rollback", *arguments, "--dry-run"))
        assert "add --with-data to restore the snapshot" in " ".join(command.output.split())
