"""A stack that was deployed before `COMPOSE_FILE` was a hazard, or while an unset `$PWD` was empty, goes on as it is."""

from contextlib import nullcontext
from unittest.mock import patch

import pytest
from msgspec.structs import replace

from stackd.base.errors import StackdError
from stackd.manager.views.stacks.ignored_keys import ignored_key_warnings
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource
from tests.support.builders.variables import encrypted

FILE_LIST = {"shop/.env": "COMPOSE_FILE=compose.yaml:data.yaml"}


def shop(source="/srv/data", image="web:1", services=("web",)):
    lines = (f"  {name}: {{image: '{image}', volumes: ['{source}:/data']}}\n" for name in services)
    return {"shop/compose.yaml": "services:\n" + "".join(lines)}


def recorded_with(**earlier):
    """Store stacks with the notes that an earlier release has left."""

    def as_earlier(record, **fields):
        return replace(record, **(fields | earlier if "ignored_keys" in fields else fields))

    return patch("stackd.engine.admit.commands.releases.deployment_writer.replace", as_earlier)


def mounted(manager, service="web"):
    spec = manager.view.specs[manager.view.service_named(f"shop_{service}").submitted.spec].spec
    return [mount.source for mount in spec.container.mounts]


@pytest.mark.parametrize("was_checked", [False, True])
def test_file_list_stops_a_stack_only_if_it_is_known_to_be_new(was_checked):
    async def story(manager):
        source = await PlannedSource(manager).add(allowed=("/srv",))
        with nullcontext() if was_checked else recorded_with(checks_file_list=False):
            await source.push(shop())
        with pytest.raises(StackdError, match="COMPOSE_FILE") if was_checked else nullcontext():
            await source.push(FILE_LIST | shop(image="web:2"))
            await source.push(shop(image="web:3"))
        assert ("web:3" in repr(source.images())) != was_checked

    play(story)


@pytest.mark.parametrize("was_encrypted", [False, True])
def test_new_content_of_an_encrypted_config_stops_a_stack_only_if_the_deployed_one_is_plain(was_encrypted):
    stack = "services: {web: {image: 'web:1', configs: [app]}}\nconfigs: {app: {file: app.env}}"

    async def story(manager):
        source = await PlannedSource(manager).add()
        with patch("stackd.spec.resolve.stack.encrypted_config_hazards", return_value=()):
            await source.push(
                {"shop/compose.yaml": stack, "shop/app.env": encrypted("A=1").decode() if was_encrypted else "A=1"}
            )
        before = manager.view.configs["shop_app"].digest
        with nullcontext() if was_encrypted else pytest.raises(StackdError, match="would get the ciphertext"):
            await source.push({"shop/app.env": encrypted("A=2").decode()})
        assert (manager.view.configs["shop_app"].digest != before) == was_encrypted

    play(story)


@pytest.mark.parametrize("was_checked", [False, True])
@pytest.mark.parametrize("line", ["x-stackd.pin_image: true", "x-stakd: {pin_image: true}"])
def test_misspelt_extension_stops_a_stack_only_if_it_is_known_to_be_new(was_checked, line):
    def files(image):
        return {"shop/compose.yaml": f"services: {{web: {{image: '{image}', {line}}}}}"}

    async def story(manager):
        source = await PlannedSource(manager).add()
        with nullcontext() if was_checked else recorded_with(checks_file_list=False):
            await source.push({"shop/compose.yaml": "services: {web: {image: 'web:1'}}"})
        with pytest.raises(StackdError, match="has no effect") if was_checked else nullcontext():
            await source.push(files("web:2"))
            await source.push(files("web:3"))
        assert ("web:3" in repr(source.images())) != was_checked

    play(story)


@pytest.mark.parametrize("mode", ["", ":ro"])
def test_mount_below_an_empty_working_directory_stays_until_the_file_names_a_path(mode):
    def files(source, **options):
        return {path: text.replace(":/data", f":/data{mode}") for path, text in shop(source, **options).items()}

    async def story(manager):
        source = await PlannedSource(manager).add(allowed=("/srv",))
        with recorded_with(file_hazards=None):
            await source.push(files("/srv/data") | {"shop/srv/data/a": "1"})
        before = manager.view.service_named("shop_web")
        await source.push(files("${PWD}/srv/data"))
        assert manager.view.service_named("shop_web").submitted.spec == before.submitted.spec
        await source.push(files("${PWD}/srv/data", image="web:2", services=("web", "worker")))
        assert mounted(manager) == mounted(manager, "worker") == ["/srv/data"]
        assert "write /srv/data to say so" in next(ignored_key_warnings(manager.view, "shop")).hint
        await source.push(files("/srv/data", image="web:2", services=("web", "worker")))
        assert list(ignored_key_warnings(manager.view, "shop")) == []

    play(story)


def test_path_that_is_changed_to_the_working_directory_is_the_projects():
    async def story(manager):
        source = await PlannedSource(manager).add(allowed=("/srv",))
        await source.push({"shop/compose.yaml": "services: {web: {image: web, volumes: ['/srv/a:/a:ro']}}", "shop/srv/a": "1"})
        await source.push({"shop/compose.yaml": "services: {web: {image: web, volumes: ['${PWD}/srv/a:/a:ro']}}"})
        assert mounted(manager) == ["./srv/a"]

    play(story)
