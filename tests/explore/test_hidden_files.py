"""A change asks if a kept anonymous volume would hide what its new image has changed, and its harmless twins don't."""

import asyncio
import re

import pytest
import yaml

from stackd.engine.state.volumes.persistent_volumes import kept_volume_name
from stackd.images.model import ImageSettings
from tests.explore.data_paths_support import Shop, db
from tests.support.simulator.host import FakeVolume
from tests.support.simulator.loop import run

DATABASE = "/var/lib/mysql"
OLD = {"/www/index.html": "version 1"}
NEW = {"/www/index.html": "version 2", "/www/about.html": "new"}


def play(story, old=OLD, new=NEW, *, path="/www", is_written=True, dialect="swarm", uses_git=True):
    async def main():
        async with Shop(uses_git=uses_git).running() as shop:
            shop.dialect = dialect
            shop.host.image_settings = dict.fromkeys(("site:1", "site:2"), ImageSettings(volumes=(path,)))
            shop.host.image_files = {"site:1": old, "site:2": new}
            assert await shop.release(db("site:1"))
            (service,) = shop.cluster.view.services.values()
            if is_written:
                shop.host.volumes.setdefault(kept_volume_name(service.id, service.name, 1, path), FakeVolume((1,)))
                await shop.type(f"restart {service.name}")  # a simulated node reports a kept volume at a start
            await asyncio.sleep(1)
            await story(shop, service.name)

    run(main())


def has_volume(shop):
    return any(shop.tasks().values())


@pytest.mark.parametrize(("answer", "keeps_volume"), [(0, False), (1, True)], ids=["disposable", "hides_image"])
def test_commit_waits_until_it_has_one_of_the_two_keys(answer, keeps_volume):
    async def story(shop, _service):
        assert not await shop.release(db("site:2"))
        message = await shop.wait_message()
        assert "/www/about.html and 1 more" in message
        line = re.findall(r"`(x-stackd: [^`]+)`", message)[answer]
        assert await shop.release(db("site:2", **yaml.safe_load(line))), await shop.wait_message()
        assert has_volume(shop) is keeps_volume

    play(story)


@pytest.mark.parametrize(("answer", "keeps_volume"), [(0, False), (1, True)], ids=["disposable", "named"])
def test_update_by_hand_asks_with_commands(answer, keeps_volume):
    async def story(shop, service):
        update = f"service update {service} --image site:2"
        code, output = await shop.output(update)
        assert code == 3
        await shop.type(re.findall(r"`stackd ([^`]+)`", output)[answer])
        await shop.type(update)
        assert has_volume(shop) is keeps_volume

    play(story, uses_git=False)


TWINS = {
    "same files": {"new": OLD},
    "no files": {"old": {}, "new": {}},
    "only removed": {"new": {}},
    "unwritten": {"is_written": False},
    "database": {"path": DATABASE, "old": {f"{DATABASE}/seed": "1"}, "new": {f"{DATABASE}/seed": "2"}},
    "Compose's rules": {"dialect": "compose"},
}


@pytest.mark.parametrize("options", TWINS.values(), ids=TWINS)
def test_harmless_twin_is_deployed(options):
    async def story(shop, _service):
        assert await shop.release(db("site:2")), await shop.wait_message()

    play(story, **options)
