"""Tests of DirectorySource with real inotify and the ways that tools change files. Periodic polling is off by default."""

from __future__ import annotations

import asyncio
import os
import shutil
import threading
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.engine.state.sources.reasons import sync_error
from stackd.gitops.sources.directory_source import DirectorySource
from stackd.gitops.sources.disks import Disks
from stackd.gitops.sources.watched_directory import SWEEP_SECONDS, WatchedDirectory
from stackd.manager.sources.options import SyncOptions
from tests.support.builders.sources import Repository, a_stack_file, until, write
from tests.support.builders.synced_cluster import SyncedCluster, polling_cluster, synced_cluster

WITH_CONFIG = a_stack_file(extra="    configs: [motd]\nconfigs:\n  motd:\n    file: ./motd.txt\n")

Scenario = Callable[["Followed"], Awaitable[None]]


class Followed:
    """A watched directory source and the cluster that it deploys to."""

    def __init__(self, root: Path, cluster: SyncedCluster) -> None:
        self.root = root
        self.cluster = cluster

    def image(self, stack: str = "shop") -> str:
        latest = self.cluster.deployed[-1]
        found = [each.spec.services[0].task.container.image for each in latest.stacks if each.spec.name == stack]
        return found[0] if found else ""

    async def runs(self, image: str, stack: str = "shop") -> None:
        await until(lambda: self.image(stack) == image)
        await until(lambda: any(report.seen == self.cluster.deployed[-1].label for report in self.cluster.reports))

    async def reports(self, error_code: str) -> None:
        await until(lambda: sync_error(self.cluster.reports[-1]).code == error_code)


def watch(root: Path, **options) -> WatchedDirectory:
    return WatchedDirectory(root, environment={}, key=b"k", disks=Disks(root, root.parent / "disks", set), **options)


def run_scenario(
    root: Path, scenario: Scenario, *, exclude: tuple[Path, ...] = (), sweep_seconds: float = 3600, grace_seconds: float = 0.3
) -> SyncedCluster:
    async def main() -> SyncedCluster:
        origin = DirectorySource(watch(root, exclude=exclude, sweep_seconds=sweep_seconds), grace_seconds)
        async with polling_cluster(origin) as cluster:
            await scenario(Followed(root, cluster))
        return cluster

    before = threading.active_count()
    cluster = asyncio.run(main())
    assert threading.active_count() <= before
    return cluster


@pytest.fixture
def root(tmp_path: Path) -> Path:
    root = tmp_path / "source"
    write(root, {"shop.yaml": a_stack_file("app:1"), "other.yaml": a_stack_file("other:1")})
    return root


def test_watched_stack_directory_notices_a_file_saved_in_place_before_the_periodic_poll(root: Path) -> None:
    async def scenario(watched: Followed) -> None:
        quickest = SWEEP_SECONDS
        for number in range(2, 6):  # take the fastest of several runs, since the machine may be busy
            began = time.monotonic()
            (root / "shop.yaml").write_text(a_stack_file(f"app:{number}"))
            await watched.runs(f"app:{number}")
            quickest = min(quickest, time.monotonic() - began)
        assert quickest < SWEEP_SECONDS / 4

    run_scenario(root, scenario)


def test_watched_stack_directory_notices_a_file_saved_by_renaming_a_temporary_file(root: Path) -> None:
    async def scenario(watched: Followed) -> None:
        for number in (2, 3):
            (root / ".shop.yaml.swp").write_text(a_stack_file(f"app:{number}"))
            (root / ".shop.yaml.swp").rename(root / "shop.yaml")
            await watched.runs(f"app:{number}")

    run_scenario(root, scenario)


def test_directory_source_does_not_prune_when_an_editor_saves_with_a_backup_file(root: Path) -> None:
    async def scenario(watched: Followed) -> None:
        (root / "shop.yaml").rename(root / "shop.yaml~")
        (root / "shop.yaml").write_text(a_stack_file("app:2"))
        await watched.runs("app:2")

    assert all(pruned == () for pruned in run_scenario(root, scenario).pruned)


@pytest.mark.parametrize("path", ["blog", "blog/compose.yaml", "blog/compose.override.yaml", "blog/.env"])
def test_stack_stays_as_it_is_while_a_file_is_missing_and_other_stacks_change(root, path):
    write(root, {".stackd.yaml": "overrides: merge"})
    override = "services: {web: {image: 'blog:${TAG:-0}'}}"
    write(root, {"blog/compose.yaml": a_stack_file("base:1"), "blog/compose.override.yaml": override, "blog/.env": "TAG=1"})

    async def scenario(watched):
        (root / path).rename(root.parent / "away")
        for image in ("app:2", "app:3"):
            (root / "shop.yaml").write_text(a_stack_file(image))
            await until(lambda wanted=image: watched.image() == wanted or sync_error(watched.cluster.reports[-1]).message)
            assert watched.image("blog") == "blog:1"
        (root.parent / "away").rename(root / path)
        (root / "blog/.env").write_text("TAG=2")
        await watched.runs("blog:2", "blog")

    assert not any(run_scenario(root, scenario, grace_seconds=3600).pruned)


WITH_WORKER = a_stack_file("app:1", "  worker:\n    image: worker:1\n")


@pytest.mark.parametrize("settings", ["{}", "on_error: stop"])
@pytest.mark.parametrize("first_write", [None, "", "services:\n  web:\n"])
def test_service_stays_while_its_file_is_half_written(root, settings, first_write):
    write(root, {".stackd.yaml": settings, "shop.yaml": WITH_WORKER})

    async def main():
        origin = DirectorySource(watch(root), grace_seconds=3600)
        async with synced_cluster(origin) as cluster:

            async def save(path, text):
                (root / path).write_text(text)
                with suppress(StackdError):
                    await cluster.watcher.sync_now(SyncOptions(force=False))
                return {name for name in ("shop_web", "shop_worker") if cluster.manager.view.service_named(name)}

            both = await save("shop.yaml", WITH_WORKER)
            worker = cluster.manager.view.service_named("shop_worker").id
            if first_write is not None:
                assert await save("shop.yaml", first_write) == both
            assert await save("shop.yaml", a_stack_file("app:1")) == both
            await save("shop.yaml", WITH_WORKER.replace("app:1", "app:2"))
            assert (Followed(root, cluster).image(), cluster.manager.view.service_named("shop_worker").id) == ("app:2", worker)
            assert await save("shop.yaml", a_stack_file("app:2")) == both
            assert await save("other.yaml", a_stack_file("other:2")) == both
            assert Followed(root, cluster).image("other") == "other:2"
            await cluster.watcher.sync_now()
            assert await save("other.yaml", a_stack_file("other:3")) == {"shop_web"}
        await origin.close()

    asyncio.run(main())


def test_service_that_stays_missing_is_removed_after_the_grace_period_together_with_its_move(root):
    write(root, {"shop.yaml": WITH_WORKER})

    async def scenario(watched):
        (root / "shop.yaml").write_text(a_stack_file("app:1"))
        (root / "other.yaml").write_text(WITH_WORKER)
        await until(lambda: watched.cluster.manager.view.service_named("other_worker"))
        assert watched.cluster.manager.view.service_named("shop_worker") is None

    run_scenario(root, scenario)


def test_renamed_stack_file_takes_effect_without_the_grace_period(root):
    async def scenario(watched):
        (root / "shop.yaml").rename(root / "store.yaml")
        await until(lambda: watched.cluster.stacks == {"store", "other"})

    run_scenario(root, scenario, grace_seconds=3600)


def test_new_stack_is_deployed_together_with_the_removal_of_one_that_it_may_replace(root):
    async def scenario(watched):
        (root / "shop.yaml").unlink()
        (root / "store.yaml").write_text(a_stack_file("app:2"))
        await until(lambda: watched.cluster.stacks == {"store", "other"})

    assert not any({"shop", "store"} <= one.stack_names() for one in run_scenario(root, scenario).deployed)


def test_requested_sync_removes_a_missing_stack_at_once_and_for_good(root):
    async def main():
        origin = DirectorySource(watch(root), grace_seconds=3600)
        stacks = []
        async with synced_cluster(origin) as cluster:
            await cluster.watcher.sync_now()
            (root / "other.yaml").unlink()
            for force in (False, True, False):
                await cluster.watcher.sync_now(SyncOptions(force=force))
                stacks.append(cluster.stacks)
        await origin.close()
        assert stacks == [{"shop", "other"}, {"shop"}, {"shop"}]

    asyncio.run(main())


def test_deleting_a_stack_file_removes_its_stack(root: Path) -> None:
    async def scenario(watched: Followed) -> None:
        (root / "other.yaml").unlink()
        await until(lambda: watched.cluster.stacks == {"shop"})

    run_scenario(root, scenario)


def test_directory_source_reports_an_error_and_changes_nothing_until_it_is_fixed(root: Path) -> None:
    async def scenario(watched: Followed) -> None:
        (root / "shop.yaml").write_text("services: [\n")
        (root / "other.yaml").unlink()
        await until(lambda: bool(sync_error(watched.cluster.reports[-1]).message))
        assert watched.cluster.stacks == {"shop", "other"}
        (root / "shop.yaml").write_text(a_stack_file("app:2"))
        await until(lambda: watched.cluster.stacks == {"shop"})
        await watched.reports("")

    run_scenario(root, scenario)


def test_directory_source_detects_a_stack_in_a_new_subdirectory(root: Path) -> None:
    async def scenario(watched: Followed) -> None:
        write(root, {"stacks/blog/stack.yaml": a_stack_file("blog:1")})
        await watched.runs("blog:1", "blog")
        write(root, {"stacks/blog/stack.yaml": a_stack_file("blog:2")})
        await watched.runs("blog:2", "blog")

    run_scenario(root, scenario)


def test_changing_a_config_file_redeploys_its_stack(root: Path) -> None:
    write(root, {"blog/stack.yaml": WITH_CONFIG, "blog/motd.txt": "one"})

    async def scenario(watched: Followed) -> None:
        first = watched.cluster.deployed[-1].label
        write(root, {"blog/motd.txt": "two"})
        await until(lambda: watched.cluster.deployed[-1].label != first)

    run_scenario(root, scenario)


def test_changing_a_dotenv_or_included_file_redeploys_its_stack(root: Path) -> None:
    write(root, {"blog/stack.yaml": "include: [parts/web.yml]", "blog/parts/web.yml": a_stack_file("blog:${TAG:-1}")})

    async def scenario(watched: Followed) -> None:
        write(root, {"blog/.env": "TAG=2"})
        await watched.runs("blog:2", "blog")
        write(root, {"blog/parts/web.yml": a_stack_file("web:${TAG}")})
        await watched.runs("web:2", "blog")

    run_scenario(root, scenario)


def test_directory_source_watches_the_target_of_a_symlinked_stack_file(root: Path) -> None:
    elsewhere = root.parent / "elsewhere"
    write(elsewhere, {"real.yaml": a_stack_file("linked:1"), "new.yaml": a_stack_file("linked:3")})
    (root / "linked.yaml").symlink_to(elsewhere / "real.yaml")

    async def scenario(watched: Followed) -> None:
        (elsewhere / "real.yaml").write_text(a_stack_file("linked:2"))
        await watched.runs("linked:2", "linked")
        (elsewhere / "new.yaml").rename(elsewhere / "real.yaml")
        await watched.runs("linked:3", "linked")

    run_scenario(root, scenario)


def test_directory_source_watches_the_target_of_a_symlinked_directory(root: Path) -> None:
    elsewhere = root.parent / "elsewhere"
    write(elsewhere, {"stack.yaml": WITH_CONFIG, "motd.txt": "one"})
    (root / "blog").symlink_to(elsewhere)

    async def scenario(watched: Followed) -> None:
        first = watched.cluster.deployed[-1].label
        write(elsewhere, {"motd.txt": "two"})
        await until(lambda: watched.cluster.deployed[-1].label != first)

    run_scenario(root, scenario)


def test_watched_stack_directory_notices_when_it_is_a_symlink_that_is_pointed_elsewhere(tmp_path: Path) -> None:
    for number in (1, 2):
        write(tmp_path / f"release-{number}", {"shop.yaml": a_stack_file(f"app:{number}")})
    root = tmp_path / "current"
    root.symlink_to("release-1")

    async def scenario(watched: Followed) -> None:
        (tmp_path / "next").symlink_to("release-2")
        (tmp_path / "next").rename(root)
        await watched.runs("app:2")
        write(tmp_path / "release-2", {"shop.yaml": a_stack_file("app:3")})
        await watched.runs("app:3")

    run_scenario(root, scenario)


def test_directory_source_detects_a_kubernetes_style_swap_of_the_data_symlink(tmp_path: Path) -> None:
    root = tmp_path / "mounted"
    write(root, {"..one/shop.yaml": a_stack_file("app:1"), "..two/shop.yaml": a_stack_file("app:2")})
    (root / "..data").symlink_to("..one")
    (root / "shop.yaml").symlink_to("..data/shop.yaml")

    async def scenario(watched: Followed) -> None:
        (root / "..next").symlink_to("..two")
        (root / "..next").rename(root / "..data")
        await watched.runs("app:2")

    run_scenario(root, scenario)


def test_deleting_the_watched_stack_directory_is_a_sync_error_until_it_is_recreated(root: Path) -> None:
    async def scenario(watched: Followed) -> None:
        shutil.rmtree(root)
        await watched.reports("source.unreadable")
        assert watched.cluster.stacks == {"shop", "other"}
        write(root, {"shop.yaml": a_stack_file("app:2"), "other.yaml": a_stack_file("other:1")})
        await watched.runs("app:2")
        await watched.reports("")
        write(root, {"shop.yaml": a_stack_file("app:3")})
        await watched.runs("app:3")

    run_scenario(root, scenario)


def test_watched_stack_directory_that_does_not_exist_yet_is_deployed_once_it_is_created(tmp_path: Path) -> None:
    async def scenario(watched: Followed) -> None:
        assert sync_error(watched.cluster.reports[-1]).code == "source.unreadable"
        write(tmp_path / "fresh", {"shop.yaml": a_stack_file("app:1")})
        await until(lambda: watched.cluster.stacks == {"shop"})

    run_scenario(tmp_path / "fresh", scenario)


@pytest.mark.needs("git")
def test_git_checkout_inside_the_watched_stack_directory_is_noticed_and_removes_no_stacks(tmp_path: Path) -> None:
    stacks = [f"s{number:02d}" for number in range(40)]
    repository = Repository(tmp_path / "work")
    repository.commit({f"{name}/stack.yaml": a_stack_file("app:1") for name in stacks})
    repository.git("checkout", "--quiet", "-b", "next")
    repository.commit({f"{name}/stack.yaml": a_stack_file("app:2") for name in stacks})
    repository.git("checkout", "--quiet", "main")

    async def scenario(watched: Followed) -> None:
        for branch, image in (("next", "app:2"), ("main", "app:1")):
            await asyncio.to_thread(repository.git, "checkout", "--quiet", branch)
            await until(lambda image=image: all(watched.image(name) == image for name in stacks))  # type: ignore[misc]

    assert all(pruned == () for pruned in run_scenario(tmp_path / "work", scenario).pruned)


def test_directory_source_ignores_changes_in_hidden_and_excluded_directories(root: Path) -> None:
    write(root, {".git/index": "", "data/state": ""})

    async def scenario(watched: Followed) -> None:
        deployed, reported = len(watched.cluster.deployed), len(watched.cluster.reports)
        for number in range(20):
            write(root, {".git/index": str(number), "data/stack.yaml": "no stack", "readme.md": str(number)})
        (root / "shop.yaml").write_text(a_stack_file("app:2"))
        await watched.runs("app:2")
        assert (len(watched.cluster.deployed), len(watched.cluster.reports)) == (deployed + 1, reported + 1)

    run_scenario(root, scenario, exclude=(root / "data",))


def test_touching_a_stack_file_does_not_redeploy(root: Path) -> None:
    async def scenario(watched: Followed) -> None:
        os.utime(root / "shop.yaml")
        (root / "other.yaml").write_text(a_stack_file("other:2"))
        await watched.runs("other:2", "other")
        (root / "shop.yaml").write_text(a_stack_file("app:1"))
        (root / "other.yaml").write_text(a_stack_file("other:3"))
        await watched.runs("other:3", "other")
        assert len(watched.cluster.deployed) == 3

    run_scenario(root, scenario)


def test_periodic_poll_detects_a_change_without_a_file_system_event(root: Path) -> None:
    elsewhere = root.parent / "far" / "away"
    write(elsewhere, {"real.yaml": a_stack_file("linked:1")})
    (root.parent / "hop").symlink_to(elsewhere)
    (root / "linked.yaml").symlink_to(root.parent / "hop" / "real.yaml")

    async def scenario(watched: Followed) -> None:
        write(root.parent / "far" / "again", {"real.yaml": a_stack_file("linked:2")})
        (root.parent / "hop2").symlink_to(root.parent / "far" / "again")
        (root.parent / "hop2").rename(root.parent / "hop")
        await watched.runs("linked:2", "linked")

    run_scenario(root, scenario, sweep_seconds=0.2)


def test_directory_source_quickly_detects_a_change_in_one_of_200_stacks(tmp_path: Path) -> None:
    root = tmp_path / "many"
    write(root, {f"s{number:03d}/stack.yaml": a_stack_file("app:1") for number in range(200)})

    async def scenario(watched: Followed) -> None:
        quickest = SWEEP_SECONDS
        for number in range(2, 5):
            began = time.monotonic()
            write(root, {"s100/stack.yaml": a_stack_file(f"app:{number}")})
            await watched.runs(f"app:{number}", "s100")
            quickest = min(quickest, time.monotonic() - began)
        assert quickest < SWEEP_SECONDS / 4

    run_scenario(root, scenario)
