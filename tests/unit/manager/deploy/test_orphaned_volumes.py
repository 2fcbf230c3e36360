"""Tests that a deployment does not replace a volume with an empty one unnoticed."""

from __future__ import annotations

import dataclasses

import msgspec
import pytest

from stackd.api.control.revisions import PREVIEW_ROLLBACK, RollbackRevisionRequest
from stackd.api.control.service import STATUS
from stackd.api.control.volumes import VOLUMES
from stackd.api.rpc.method import Empty
from stackd.base.errors import StackdError
from stackd.gitops.settings.file import NO_SETTINGS
from stackd.gitops.snapshot import SourceSnapshot
from stackd.manager.deploy.orphaned_volumes import RECENT_REVISIONS
from stackd.manager.sources.deciding.deployer import SourceDeployer
from stackd.manager.sources.options import SyncOptions
from stackd.manager.sources.watching.watcher import SourceWatcher
from stackd.spec.diagnostics.source_map import SourceMap
from stackd.spec.files import DictFiles
from stackd.spec.load import LoadedStack, load_stack
from stackd.spec.load_context import LoadContext
from stackd.spec.stack import StackSpec
from tests.support.builders.commits import Repository
from tests.support.builders.live_manager import ANN, at_once, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.simulator.loop import VirtualClock


def a_stack(name="shop", service="db", volume="data", target="/data", image="postgres:15", options="{}"):
    mounts = f"volumes: ['{volume}:{target}']" if volume else ""
    text = f"services: {{{service}: {{image: '{image}', {mounts}}}}}\n" + (
        f"volumes: {{{volume}: {options}}}" if volume else ""
    )
    return load_stack(text.encode(), LoadContext(f"{name}.yaml", name, DictFiles({}), {}))


async def push(manager, *stacks, settings=NO_SETTINGS, **options):
    repository = Repository(manager)
    repository.commit = SourceSnapshot(label=f"commit{manager.view.version}", stacks=stacks, settings=settings)
    watcher = SourceWatcher("main", repository, SourceDeployer(manager.writer, manager.key, off_loop=at_once), VirtualClock())
    await watcher.sync_now(SyncOptions(**options))
    await manager.settle()


def with_database(story, *first):
    async def main(manager):
        await Repository(manager).follow()
        await push(manager, *(first or (a_stack(),)))
        await story(manager)

    play(main)


@pytest.mark.parametrize(
    "renamed",
    [
        {"name": "store"},
        {"volume": "pgdata"},
        {"options": "{name: other}"},
        {"service": "postgres", "volume": "pgdata"},
        {"name": "store", "service": "postgres", "volume": "pgdata"},
        {"volume": "pgdata", "target": "/var/lib/postgresql", "image": "postgres:18"},
    ],
    ids=str,
)
def test_commit_with_a_rename_is_not_deployed_until_the_new_volume_has_the_old_name(renamed):
    async def story(manager):
        before = manager.service("shop_db")
        with pytest.raises(StackdError, match="the commit is waiting") as held:
            await push(manager, a_stack(**renamed), settings=dataclasses.replace(NO_SETTINGS, skips_errors=False))
        assert "`name: shop_data`" in held.value.hint
        assert "`stackd sync main --abandon-volume shop_data`" in held.value.hint
        assert manager.service("shop_db") == before
        (problem,) = (await manager.calls.call(STATUS, Empty(), ANN)).problems
        assert (problem.level, "is waiting" in problem.what, "shop_data" in problem.why) == ("act", True, True)

        await push(manager, a_stack(**renamed | {"options": "{name: shop_data}"}))
        assert [copy.name for copy in manager.view.volumes.values()] == ["shop_data"]

    with_database(story)


def test_service_rename_is_not_deployed_if_its_volume_is_named_after_the_service():
    def templated(service):
        stack = a_stack(service=service)
        spec = msgspec.json.encode(stack.spec).replace(b"shop_data", b"{{.Service.Name}}-data")
        return LoadedStack(msgspec.json.decode(spec, type=StackSpec), SourceMap(), (), stack.file, ())

    async def story(manager):
        with pytest.raises(StackdError, match="the commit is waiting") as held:
            await push(manager, templated("postgres"))
        assert "`name: shop_db-data`" in held.value.hint
        await push(manager, a_stack(service="postgres", options="{name: shop_db-data}"))

    with_database(story, templated("db"))


def test_abandoning_the_volume_by_name_deploys_the_commit_and_keeps_the_old_data():
    async def story(manager):
        with pytest.raises(StackdError, match="the commit is waiting"):
            await push(manager, a_stack("store"), abandoned=("another",))
        await push(manager, a_stack("store"), abandoned=("shop_data",))
        await push(manager, a_stack("store", image="postgres:16"))
        shown = (await manager.calls.call(VOLUMES, Empty(), ANN)).items
        assert [(one.name, one.state, one.used_by) for one in shown] == [
            ("shop_data", "orphaned", ()),
            ("store_data", "current", ("store_db.1",)),
        ]
        first = min(manager.view.revisions.values(), key=lambda row: row.created_at)
        preview = await manager.calls.call(PREVIEW_ROLLBACK, RollbackRevisionRequest(revision=first.id), ANN)
        assert preview.warnings == ("the data in volume store_data on host1 would be left behind",)
        await push(manager, a_stack())  # the old volume is not empty

    with_database(story)


@pytest.mark.parametrize(
    "changed",
    [{"service": "postgres"}, {"volume": ""}, {"name": "files", "service": "s3", "volume": "blobs", "image": "minio"}],
)
def test_commit_that_replaces_no_volume_with_an_empty_one_is_deployed(changed):
    async def story(manager):
        stack = a_stack(**changed).spec
        await push(manager, a_stack(**changed))
        assert manager.service(f"{stack.name}_{stack.services[0].name}")

    with_database(story)


def test_stack_rename_is_not_deployed_while_the_removal_of_the_old_stack_is_pending():
    careful = dataclasses.replace(NO_SETTINGS, prune_limit=0)

    async def story(manager):
        with pytest.raises(StackdError, match="empty volume"):
            await push(manager, a_stack("store"), settings=careful)
        kept = a_stack("store", options="{name: shop_data}")
        with pytest.raises(StackdError, match="shop_db still runs on it"):
            await push(manager, kept, settings=careful)
        await push(manager, kept, settings=careful, approve_prune=True)
        assert [stack.name for stack in manager.view.stacks.values()] == ["store"]

    with_database(story)


def test_plan_refuses_a_replaced_volume_and_warns_of_one_that_is_only_dropped():
    async def story(manager):
        plan = await manager.plan(a_stack(volume="pgdata").spec)
        assert plan.refused.startswith("shop_db would start with the empty volume shop_pgdata")
        assert plan.refused_hint.endswith("run `stackd sync main --abandon-volume shop_data`")
        plan = await manager.plan(a_stack(volume="").spec)
        assert (plan.replaced_volumes, "left behind" in plan.warnings[0].message) == ((), True)

    with_database(story)


@pytest.mark.parametrize(
    ("between", "renamed"),
    [((), {"name": "store"}), ((a_stack(volume=""),), {"volume": "pgdata"})],
    ids=["stack", "volume"],
)
def test_rename_split_over_two_commits_is_not_deployed_if_it_would_orphan_a_volume(between, renamed):
    staging = a_stack("staging")

    async def story(manager):
        await push(manager, staging, *between, approve_prune=True)
        with pytest.raises(StackdError, match="the commit is waiting") as held:
            await push(manager, staging, a_stack(**renamed))
        assert "`name: shop_data`" in held.value.hint
        await push(manager, staging, a_stack(**renamed), abandoned=("shop_data",))
        await push(manager, staging, a_stack(**renamed), a_stack("blog"))  # the old volume has its successor

    with_database(story, a_stack(), staging)


def test_rename_is_noticed_after_many_commits_for_another_stack():
    def shop(volume):
        return {"shop.yaml": app(more=f"volumes: ['{volume}:/data']") + f"volumes: {{{volume}: {{}}}}"}

    async def story(manager):
        source = await PlannedSource(manager).add()
        await source.push(shop("data"))
        await source.push({"shop.yaml": app()})
        for number in range(RECENT_REVISIONS):
            await source.push({"blog.yaml": app(f"blog:{number}")})
        with pytest.raises(StackdError, match="the commit is waiting") as held:
            await source.push(shop("renamed"))
        assert "`name: shop_data`" in held.value.hint

    play(story)


def test_unrelated_database_is_deployed_after_another_was_removed():
    other = a_stack("other", volume="")

    async def story(manager):
        await push(manager, other, approve_prune=True)
        await push(manager, other, a_stack("wiki", service="postgres", volume="pages"))
        assert manager.service("wiki_postgres")

    with_database(story, a_stack(), other)


def test_hint_for_an_environment_names_its_overlay_and_works():
    async def story(manager):
        source = await PlannedSource(manager).add(environment="staging", suffix="-staging")
        stack = app(more="volumes: ['data:/srv']") + "volumes: {data: {}}"
        await source.push({".stackd.yaml": "environments: {staging: {}}", "shop.yaml": stack})
        with pytest.raises(StackdError, match="the commit is waiting") as held:
            await source.push({"shop.yaml": stack.replace("data", "files")})
        assert "`name: shop-staging_data` under `volumes:` in shop.staging.yaml (create it if" in held.value.hint
        await source.push({"shop.staging.yaml": "volumes: {files: {name: shop-staging_data}}"})

    play(story)
