"""A commit waits if it would put empty storage at a path with data, and its harmless twins don't."""

import asyncio
import json
import re
from unittest import mock

import pytest

from stackd.images.model import ImageSettings
from stackd.manager.deploy.data_paths.inspector import PathInspector
from tests.explore.data_paths_support import Shop, db
from tests.explore.search import replay
from tests.support.simulator.host import FakeVolume
from tests.support.simulator.loop import run

HOME = "/var/lib/postgresql"
DATA = f"{HOME}/data"

IMAGES = {
    "postgres:15": ImageSettings(volumes=(DATA,), env=(f"PGDATA={DATA}",)),
    "postgres:15.2": ImageSettings(volumes=(DATA,), env=(f"PGDATA={DATA}",)),
    "postgres:18": ImageSettings(volumes=(HOME,), env=(f"PGDATA={HOME}/18/docker",)),
    "store:1": ImageSettings(volumes=("/data/",), working_dir="/data"),
    "store:2": ImageSettings(volumes=("/store",)),
    "app:files": ImageSettings(volumes=("/srv/files",)),
    "app:other": ImageSettings(volumes=("/srv/other",)),
}


def volume_settings(**keys):
    return {"x-stackd": {"volumes": keys}}


POSTGRES = db("postgres:15", f"data:{DATA}")
MOVED = db("postgres:15", f"data:{HOME}")
STORE = db("store:1", "data:/data")
APP = db("app:1", "data:/srv")

LOSSES = {
    "moved mount": (POSTGRES, MOVED),
    "moved mount and new major version": (POSTGRES, db("postgres:18", f"data:{HOME}")),
    "variable points into another VOLUME": (POSTGRES, db("postgres:18", f"data:{DATA}")),
    "removed mount": (STORE, db("store:1")),
    "mistyped path": (STORE, db("store:1", "data:/date")),
    "anonymous for named": (APP, db("app:1", "/srv")),
    "named for anonymous": (db("store:1"), STORE),
    "folder for volume": (APP, db("app:1", "/mnt/a:/srv")),
    "volume for folder": (db("app:1", "/mnt/a:/srv"), APP),
    "another folder": (db("app:1", "/mnt/a:/srv"), db("app:1", "/mnt/b:/srv")),
    "new VOLUME over files": (APP, db("app:files", "data:/srv")),
    "new mount over files": (APP, db("app:1", "data:/srv", "/mnt/a:/srv/files")),
    "subpath": (APP, db("app:1", {"type": "volume", "source": "data", "target": "/srv", "volume": {"subpath": "new"}})),
    "mount moved up": (db("app:1", "data:/srv/uploads"), APP),
    "renamed service with an anonymous volume": (db("store:1"), db("store:1", name="queue")),
    "logs that are data": (db("app:1", "data:/app/logs"), db("app:1", "/app/logs", **volume_settings(logs_and_caches="data"))),
}

TWINS = {
    "new tag": (POSTGRES, db("postgres:15.2", f"data:{DATA}")),
    "moves with a variable": (POSTGRES, db("postgres:15", "data:/pg", environment={"PGDATA": "/pg"})),
    "moves up with a variable": (POSTGRES, db("postgres:15", f"data:{HOME}", environment={"PGDATA": HOME})),
    "moves with an option": (STORE, db("store:1", "data:/store", command="serve --dir=/store")),
    "moves with the directory": (STORE, db("store:1", "data:/store", working_dir="/store")),
    "moves with the image": (STORE, db("store:2", "data:/store")),
    "moves with the code": (APP, db("app:2", "data:/uploads")),
    "moves up with the code": (db("app:1", "data:/srv/uploads"), db("app:2", "data:/srv")),
    "no longer mounted": (APP, db("app:1")),
    "no longer declared": (db("store:1"), db("store:2")),
    "new VOLUME beside the files": (APP, db("app:other", "data:/srv")),
    "anonymous volume written out": (db("store:1"), db("store:1", "/data")),
    "same folder mounted twice": (db("app:1", "/mnt/a:/srv"), db("app:1", "/mnt/a/:/srv", "/mnt/a/files:/srv/files")),
    "folder on a file server": (APP, db("app:1", "/nfs/a:/srv")),
    "read-only": (db("app:1", "data:/srv:ro"), db("app:1", "/mnt/a:/srv:ro")),
    "logs": (db("app:1", "data:/app/logs"), db("app:1", "/mnt/a:/app/logs")),
    "cache": (db("app:1", "/cache"), db("app:1", "data:/cache")),
    "installed packages": (db("app:1", "/app/node_modules", "/tmp"), db("app:1", "/app/node_modules", "/tmp", name="web")),
    "folder on another node": (APP, db("app:1", "/mnt/a:/srv", deploy={"placement": {"constraints": ["node.labels.a != b"]}})),
    "when_lost": (STORE, db("store:1", **volume_settings(when_lost="empty"))),
    "renamed service": (STORE, db("store:1", "data:/data", name="queue")),
}


def play(story, first, *, dialect="compose", has_rows=True, uses_git=True):
    async def main():
        async with Shop(uses_git=uses_git).running() as shop:
            shop.dialect = dialect
            shop.host.image_settings = IMAGES
            assert await shop.release(first)
            if has_rows:
                shop.fill()
            await story(shop)

    run(main())


@pytest.mark.parametrize(("first", "second"), LOSSES.values(), ids=LOSSES)
def test_a_loss_waits_until_the_hint_abandons_the_data(first, second):
    async def story(shop):
        before = shop.tasks()
        assert not await shop.release(second)
        [line] = re.findall(r"`stackd (sync main --abandon-volume [^`]+)`", await shop.wait_message())
        await shop.type(f"{line} --wait")
        assert shop.tasks().keys().isdisjoint(before)
        assert not await shop.wait_message()

    play(story, first)


@pytest.mark.parametrize(("first", "second"), TWINS.values(), ids=TWINS)
def test_a_harmless_twin_is_deployed(first, second):
    async def story(shop):
        assert await shop.release(second), await shop.wait_message()

    play(story, first)


def test_empty_storage_is_replaced():
    async def story(shop):
        assert await shop.release(db("store:1"))

    play(story, STORE, has_rows=False)


def test_storage_that_has_files_takes_the_place_of_other_storage():
    async def story(shop):
        shop.host.volumes["/mnt/a"] = FakeVolume((1,))
        assert await shop.release(db("app:1", "/mnt/a:/srv"))
        assert not await shop.release(APP, volume={"name": "third"})
        assert "`stackd sync main --abandon-volume /mnt/a`" in await shop.wait_message()

    play(story, APP)


def test_in_swarms_dialect_an_images_volume_is_no_data_but_can_hide_some():
    async def story(shop):
        assert await shop.release(db("postgres:15.2", f"data:{HOME}"))
        assert await shop.release(POSTGRES)
        assert not await shop.release(MOVED)

    play(story, MOVED, dialect="swarm")


@pytest.mark.parametrize(("name", "replicas"), [("db", 1), ("db", 2), ("queue", 1)])
def test_the_hint_names_an_anonymous_volume(name, replicas):
    deploy = {"replicas": replicas}

    async def story(shop):
        named = db("store:1", "data:/data", name=name, deploy=deploy)
        assert not await shop.release(named)
        [volume] = re.findall(r'`name: "?([^`"]+)', await shop.wait_message())
        assert await shop.release(named, volume={"name": volume})
        assert shop.rows() == [(1,)] * replicas
        assert not any(copy.target for copy in shop.cluster.view.volumes.values())

    play(story, db("store:1", deploy=deploy))


def test_a_git_revert_returns_to_the_abandoned_data():
    async def story(shop):
        await shop.release(MOVED)
        await shop.type("sync main --abandon-volume shop_data --wait")
        shop.fill()
        assert await shop.release(POSTGRES)

    play(story, POSTGRES)


def test_a_rollback_returns_to_empty_storage():
    async def story(shop):
        assert await shop.release(STORE)
        shop.host.volumes["shop_data"].rows = (1,)
        await shop.type("rollback shop --yes")
        assert shop.rows() == [()]
        assert not await shop.wait_message()

    play(story, db("store:1"), has_rows=False)


def test_an_automatic_revert_returns_to_empty_storage():
    async def story(shop):
        shop.host.volumes["shop_data"] = FakeVolume((1,))
        shop.obstruct("app:2")
        await shop.release(db("app:2", "data:/srv"), settings={"on_failure": "revert"})
        assert shop.images("shop_db") == ["app:1"]
        assert any(container.image == "app:2" for container in shop.host.containers.values())
        assert not await shop.wait_message()

    play(story, db("app:1", "/mnt/a:/srv"), has_rows=False)


def test_a_change_of_dialect_does_not_drop_an_anonymous_volume():
    async def story(shop):
        shop.dialect = "swarm"
        (before,) = (
            container.volumes for container in shop.host.containers.values() if container.running and container.volumes
        )
        assert await shop.release(db("store:1"))
        assert [
            container.volumes for container in shop.host.containers.values() if container.running and container.volumes
        ] == [before]

    play(story, db("store:1"))


def test_a_doubt_is_reported_until_the_next_commit():
    async def story(shop):
        assert await shop.release(db("app:1", "data:/app/static"))
        code, text = await shop.output("sync main --wait")
        assert code == 0
        assert "may be left behind" in text
        await shop.release(db("app:2", "data:/app/static"))
        assert "left behind" not in (await shop.output("status"))[1]

    play(story, db("app:1", "/app/static"))


def test_a_stopped_service_keeps_its_data():
    async def story(shop):
        await shop.type("stop shop")
        await shop.release(db("store:1"))
        assert "is waiting" in await shop.wait_message()

    play(story, STORE)


def test_a_nodes_silence_keeps_only_the_proven_change_waiting():
    async def story(shop):
        await shop.release(db("app:files", "data:/srv"))
        await shop.cluster.kill_agent(shop.cluster.nodes[0])
        await shop.output("sync main")
        assert "could not tell" in await shop.wait_message()
        await shop.release(db("app:2", "data:/srv"))
        assert not await shop.wait_message()
        assert "could not tell" in (await shop.output("status"))[1]

    play(story, APP)


def test_a_proven_loss_keeps_waiting_after_another_stack_was_deployed():
    async def story(shop):
        await shop.release(db("app:files", "data:/srv"))
        blog = json.dumps({"services": {"site": {"image": "app:1"}}})
        shop.push({"shop/stack.yaml": shop._stack, "blog.yaml": blog})
        await shop.output("sync main")
        assert "blog" in shop.cluster.view.stacks
        await shop.cluster.kill_agent(shop.cluster.nodes[0])
        await shop.output("sync main")
        assert "could not tell" in await shop.wait_message()

    play(story, APP)


@pytest.mark.parametrize(("second", "waits"), [(MOVED, True), (TWINS["new tag"][1], False)])
def test_the_records_stand_in_for_a_node_that_is_away(second, waits):
    async def story(shop):
        await asyncio.sleep(30)
        await shop.cluster.kill_agent(shop.cluster.nodes[0])
        await shop.release(second)
        assert bool(await shop.wait_message()) == waits

    play(story, POSTGRES)


def test_the_plan_of_a_source_shows_the_wait():
    async def story(shop):
        await shop.release(MOVED)
        code, text = await shop.output("plan --source main")
        assert code != 0
        assert f"mount volume shop_data at {DATA}" in text

    play(story, POSTGRES)


@pytest.mark.parametrize(("options", "stops"), [("", True), ("--name pr --preview 1h", False)])
def test_plan_and_apply_stop_but_not_for_a_preview(tmp_path, options, stops):
    file = tmp_path / "blog.yaml"

    async def story(shop):
        file.write_text(json.dumps({"services": POSTGRES, "volumes": {"data": {}}}))
        await shop.type(f"apply -f {file} {options}")
        shop.fill()
        file.write_text(json.dumps({"services": MOVED, "volumes": {"data": {}}}))
        for command in ("plan", "apply"):
            code, text = await shop.output(f"{command} -f {file} {options}")
            assert code == (3 if stops else 0), text
            assert (f"would find an empty volume from its image's VOLUME at {DATA}" in text) == stops
        await shop.type(f"apply -f {file} {options} --abandon-volume blog_data")

    play(story, APP, uses_git=False)


@pytest.mark.parametrize("scenario", ["folder new-leader +swap-storage good", "anonymous lose-node swap-storage return-node"])
def test_the_search_finds_no_loss(scenario):
    assert replay(scenario) == {}


def test_the_search_finds_the_loss_without_the_check(monkeypatch):
    monkeypatch.setattr(PathInspector, "find_losses", mock.AsyncMock(return_value=()))
    assert "7: started on other data" in replay("folder swap-storage")
