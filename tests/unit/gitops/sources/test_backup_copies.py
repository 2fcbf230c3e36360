"""Which new stacks of a watched directory are taken for backups."""

import pytest

from stackd.engine.admit.inputs import PutSource
from stackd.engine.state.model import Source
from stackd.engine.state.sources.reasons import waiting_removals
from stackd.engine.state.values import SYSTEM, SourceKind
from stackd.gitops.reader import StackReader
from stackd.gitops.sources.backup_copies import without_backup_copies
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import PlannedSource, app, text_tree

COPY = "shop.bak/compose.yaml"


def is_deployed(path, settings="{}", deployed=()):
    snapshot = StackReader({}).read(text_tree({path: app(), ".stackd.yaml": settings}), "ops").snapshot("one")
    assert len(snapshot.stacks) == 1
    return bool(without_backup_copies(snapshot, deployed).stacks)


@pytest.mark.parametrize("folder", ["shop.bak", "shop.BAK2", "shop copy 2", "shop (copy)", "shop~", "a.orig/b"])
def test_a_folder_named_like_a_backup_is_left_out(folder):
    assert not is_deployed(f"{folder}/compose.yaml")


@pytest.mark.parametrize("name", ["shop-copy", "shop_old", "shop-backup-2030-01-31"])
def test_a_valid_stack_name_is_a_backup_only_beside_its_original(name):
    assert is_deployed(f"{name}/compose.yaml")
    assert not is_deployed(f"{name}/compose.yaml", deployed=["shop"])


@pytest.mark.parametrize(
    ("files", "deployed"),
    [
        ({"customers-old/acme/compose.yaml": app()}, {"acme"}),
        ({"offsite-copy/compose.yaml": "name: offsite\n" + app()}, {"offsite"}),
        ({"customers-old/acme/compose.yaml": app(), "customers/beta/compose.yaml": app()}, {"beta"}),
        ({"a/customers-old/acme/compose.yaml": app(), "b/customers/beta/compose.yaml": app()}, {"acme", "beta"}),
    ],
)
def test_a_folder_is_a_backup_only_beside_its_original(files, deployed):
    snapshot = StackReader({}).read(text_tree(files), "ops").snapshot("one")
    assert {stack.spec.name for stack in without_backup_copies(snapshot, ()).stacks} == deployed


@pytest.mark.parametrize("name", ["backup", "db-backup", "gold", "old", "copyparty", "shop-2", "old-shop", "kodbak"])
def test_other_names_are_deployed(name):
    assert is_deployed(f"{name}/compose.yaml")
    assert is_deployed(f"{name}.yaml")


@pytest.mark.parametrize(
    ("path", "settings", "expected"),
    [
        ("shop-old.yaml", "{}", False),
        ("shop-old.yaml", "include: [/shop-old.yaml]", True),
        ("apps/shop-old.yaml", "include: ['apps/*.yaml']", False),
        (COPY, "include: [shop.bak/]", True),
        (COPY, f"names: {{{COPY}: second}}", True),
        (COPY, f"stacks: {{second: {{files: [{COPY}]}}}}", True),
    ],
)
def test_settings_deploy_a_backup_only_if_they_name_it(path, settings, expected):
    assert is_deployed(path, settings, ["shop"]) == expected


async def become_directory(manager):
    directory = Source(name="main", kind=SourceKind.DIRECTORY, location="/srv/stacks")
    await manager.writer.execute(PutSource(source=directory, principal=SYSTEM))


def test_a_stack_that_is_renamed_to_a_backup_keeps_running_until_its_removal_is_approved():
    async def story(manager):
        source = await PlannedSource(manager).add()
        await become_directory(manager)
        await source.push({"shop/compose.yaml": app(), "blog.yaml": app()})
        await source.push({"shop/compose.yaml": None, COPY: app()})
        assert (source.images().keys(), waiting_removals(manager.view.source_statuses["main"])) == ({"shop", "blog"}, ("shop",))
        await source.sync(approve_prune=True)
        assert source.images().keys() == {"blog"}

    play(story)


@pytest.mark.parametrize("copy", ["shopping.bak", "shop-db.old"])
def test_backup_of_another_stack_holds_no_removal(copy):
    async def story(manager):
        source = await PlannedSource(manager).add()
        await become_directory(manager)
        await source.push({"shop/compose.yaml": app(), "blog.yaml": app(), f"{copy}/compose.yaml": app()})
        await source.push({"shop/compose.yaml": None})
        assert source.images().keys() == {"blog"}

    play(story)


def test_only_a_directory_leaves_out_a_copy_and_only_a_new_one():
    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push({"shop/compose.yaml": app(), "blog-old.yaml": app()})
        await become_directory(manager)
        source.commit({COPY: app(), "blog-old.yaml": app("app:2")})
        assert "shopbak_web" not in {service.name for service in (await source.plan()).services}
        await source.push({})
        assert source.images() == {"shop": "app:1", "blog-old": "app:2"}
        (warning,) = manager.view.source_statuses["main"].warnings
        assert warning.startswith(f'{COPY} is not deployed, because "shop.bak" is named like a backup')
        await source.push({".stackd.yaml": f"include: [{COPY}]"})
        assert ("shopbak" in source.images(), manager.view.source_statuses["main"].warnings) == (True, ())

    play(story)
