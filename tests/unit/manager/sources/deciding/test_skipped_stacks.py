"""Tests skipped stacks and writable directories, from the files of a commit to the cluster's state."""

from __future__ import annotations

import pytest

from stackd.base.errors import SpecErrors, StackdError
from stackd.cli.checkout import DigestOnlyStore
from stackd.engine.admit.inputs import CreateNetwork
from stackd.engine.outcome.revisions import latest_revision
from stackd.engine.state.sources.reasons import sync_error
from stackd.engine.state.values import SYSTEM
from stackd.gitops.reader import StackReader
from stackd.gitops.trees.worktree import worktree
from stackd.manager.sources.options import POLL
from stackd.manager.views.stacks.listing import stack_view
from stackd.spec.stack import NetworkSpec
from tests.support.builders.commits import Repository
from tests.support.builders.live_manager import play
from tests.support.builders.planned_source import STOPS
from tests.support.builders.sources import write

EXTERNAL = "networks: {default: {name: proxy, external: true}}\n"


def stack(image, settings=""):
    return f"services: {{app: {{image: '{image}', {settings}}}}}\n"


async def push(repository, path, label, files):
    write(path, files)
    repository.commit = StackReader({}).read(worktree(path, DigestOnlyStore()), "repo").snapshot(label)
    await repository.poll()


async def following(manager):
    repository = Repository(manager)
    await repository.follow()
    return repository


@pytest.mark.parametrize(
    "broken",
    [
        "services: [\n",
        stack("b:2", "network_mode: 'service:vpn'"),
        stack("b:2") + EXTERNAL,
        stack("b:2", "ports: ['80:80']"),
        "title: x\n",
    ],
    ids=["syntax", "unsupported-key", "missing-network", "port-taken", "unrecognized"],
)
def test_stack_with_errors_keeps_running_unchanged_while_the_other_stacks_are_deployed(tmp_path, broken):
    async def story(manager):
        repository = await following(manager)
        await push(repository, tmp_path, "one", {"a.yaml": stack("a:1", "ports: ['80:80']"), "b.yaml": stack("b:1")})
        with pytest.raises(StackdError, match="skipped stack b"):
            await push(repository, tmp_path, "two", {"a.yaml": stack("a:2", "ports: ['80:80']"), "b.yaml": broken})
        view = manager.view
        assert repository.images() == {"a_app": "a:2", "b_app": "b:1"}
        assert [stack_view(view, view.stacks[name]).sync for name in "ab"] == ["synced", "error"]
        assert latest_revision(view, "main").stacks == ("a", "b")
        await push(repository, tmp_path, "three", {"b.yaml": stack("b:3")})
        assert (repository.images()["b_app"], sync_error(manager.view.source_statuses["main"]).message) == ("b:3", "")

    play(story)


def test_stack_with_data_is_not_removed_while_a_new_stack_that_may_replace_it_is_skipped(tmp_path):
    database = stack("db:1", "volumes: ['data:/data']") + "volumes: {data: {}}\n"

    async def story(manager):
        repository = await following(manager)
        await push(repository, tmp_path, "one", {"a.yaml": stack("a:1"), "shop.yaml": database})
        await manager.settle()
        with pytest.raises(StackdError, match="skipped stack store"):
            await push(repository, tmp_path, "two", {"store.yaml": database + EXTERNAL})
        (tmp_path / "shop.yaml").unlink()
        with pytest.raises(StackdError, match="new stack store has errors") as held:
            await push(repository, tmp_path, "three", {})
        assert ("--abandon-volume shop_data" in held.value.hint, "shop_app" in repository.images()) == (True, True)

    play(story)


def test_with_on_error_stop_one_broken_stack_stops_the_whole_commit(tmp_path):
    async def story(manager):
        repository = await following(manager)
        with pytest.raises(SpecErrors):
            await push(repository, tmp_path, "one", {"a.yaml": stack("a:1"), "b.yaml": "services: [\n"} | STOPS)
        assert repository.images() == {}

    play(story)


def test_skipped_stack_is_deployed_at_the_next_poll_once_its_network_exists(tmp_path):
    async def story(manager):
        repository = await following(manager)
        files = {"a.yaml": stack("a:1") + EXTERNAL, "b.yaml": stack("b:1")}
        with pytest.raises(StackdError):
            await push(repository, tmp_path, "one", files)
        watcher = repository.watcher()
        with pytest.raises(StackdError, match="proxy"):
            await watcher.sync_now(POLL)
        await manager.submit(CreateNetwork(spec=NetworkSpec(name="proxy"), principal=SYSTEM))
        await watcher.sync_now(POLL)
        assert repository.images() == {"a_app": "a:1", "b_app": "b:1"}

    play(story)


def test_commit_that_changes_a_writable_directory_updates_its_service_without_a_warning(tmp_path):
    async def story(manager):
        repository = await following(manager)

        async def plan(files):
            write(tmp_path, files)
            (found,) = StackReader({}).read(worktree(tmp_path, DigestOnlyStore()), "repo").stacks
            return " ".join(one.message for one in (await manager.plan(found.spec)).warnings)

        files = {"a/compose.yaml": stack("a:1", "volumes: [./data:/data]"), "a/data/x": "1"}
        assert "./data is writable, so it becomes the volume a_data" in await plan(files)
        await push(repository, tmp_path, "one", {})
        before = manager.service("a_app").spec
        await push(repository, tmp_path, "two", {"README": "unrelated"})
        assert manager.service("a_app").spec == before
        await push(repository, tmp_path, "three", {"a/data/x": "2"})
        assert manager.service("a_app").spec != before
        assert not stack_view(manager.view, manager.view.stacks["a"]).warnings

    play(story)


def test_port_clash_between_two_new_stacks_skips_only_the_second(tmp_path):
    async def story(manager):
        repository = await following(manager)
        clash = {f"{name}.yaml": stack(name, "ports: ['80:80']") for name in "ab"}
        with pytest.raises(StackdError, match="skipped stack b"):
            await push(repository, tmp_path, "one", {**clash, "c.yaml": stack("c")})
        assert repository.images().keys() == {"a_app", "c_app"}

    play(story)


def test_stack_stays_synced_when_another_with_the_same_base_file_is_skipped(tmp_path):
    async def story(manager):
        repository = await following(manager)
        settings = "on_error: skip-stack\nstacks: {a: {files: [base.yml, a.yml]}, b: {files: [base.yml, b.yml]}}"
        files = {".stackd.yaml": settings, "base.yml": stack("base"), "a.yml": stack("a:1"), "b.yml": stack("b:1")}
        await push(repository, tmp_path, "one", files)
        with pytest.raises(StackdError, match="skipped stack b"):
            await push(repository, tmp_path, "two", {"b.yml": "services: ["})
        assert [stack_view(manager.view, manager.view.stacks[name]).sync for name in "ab"] == ["synced", "error"]

    play(story)
