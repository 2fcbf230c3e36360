"""A variable of a service with data doesn't get another value only because the new release looks for it elsewhere."""

from __future__ import annotations

import pytest

from tests.support.builders.planned_source import app
from tests.unit.manager.sources.upgrade.upgraded_source import SHOP, before_upgrade


async def upgrade_with_another_value(source, **variables):
    source.variables = variables
    await source.finish_upgrade()


@pytest.mark.parametrize("trigger", ["commit", "reread"])
def test_change_is_held_and_names_the_variable_until_it_is_accepted(trigger):
    async def story(source):
        tasks = source.tasks()
        await upgrade_with_another_value(source, PASSWORD="second")
        assert (source.tasks(), source.error.message) == (tasks, "")
        assert any("PASSWORD" in warning.message for warning in (await source.planned()).warnings)
        await (source.change(shop=SHOP % 2) if trigger == "commit" else source.reread())
        assert source.tasks() == tasks
        assert "shop_db has data, and its variable PASSWORD would change" in source.error.message
        assert "second" not in source.error.message
        await source.reread("shop", variables=("PASSWORD",))
        assert (source.spec("shop_db").container.env, source.error.message) == (("PASSWORD=second",), "")

    before_upgrade(story)


def test_writing_the_running_value_releases_the_change_and_later_values_are_the_users_own():
    async def story(source):
        tasks = source.tasks()
        await upgrade_with_another_value(source, PASSWORD="second")
        await source.change(shop=(SHOP % 2).replace("${PASSWORD:-one}", "one"))
        assert source.replaced_since(tasks) == {"shop_web"}
        await source.change(shop=(SHOP % 2).replace("${PASSWORD:-one}", "third"))
        assert source.spec("shop_db").container.env == ("PASSWORD=third",)

    before_upgrade(story)


def test_variable_in_the_image_of_a_service_with_data_is_held_too():
    async def story(source):
        shop = SHOP.replace("db:1", "db:${VERSION:-1}")
        with source.previous_release():
            await source.change(shop=shop % 1)
        await upgrade_with_another_value(source, VERSION="17")
        await source.change(shop=shop % 2)
        assert source.spec("shop_db").container.image == "db:1"
        assert "its variable VERSION would change" in source.error.message

    before_upgrade(story)


def test_service_without_data_and_a_value_that_a_commit_changes_are_not_held():
    async def story(source):
        blog = "environment: {COLOR: '${COLOR:-red}'}"
        with source.previous_release():
            await source.change(blog=app("blog:1", blog))
        await upgrade_with_another_value(source, COLOR="blue")
        await source.change(blog=app("blog:2", blog), shop=(SHOP % 1).replace(":-one", ":-two"))
        assert source.spec("blog_web").container.env == ("COLOR=blue",)
        assert source.spec("shop_db").container.env == ("PASSWORD=two",)

    before_upgrade(story)
