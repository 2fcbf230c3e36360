"""A leader deploys the directory of another manager."""

import asyncio
import os
import shutil
from functools import partial

import pytest
from msgspec.structs import replace

from stackd.api.control.sources import PutSourceRequest
from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.daemon.options import UpOptions
from stackd.daemon.roles.directories.supplier import DirectorySupplier
from stackd.daemon.roles.sources import SourceController
from stackd.engine.admit.inputs import PutSource, RaiseLevel, UpdateNode
from stackd.engine.state.model import Source
from stackd.engine.state.values import SYSTEM, Role, SourceKind
from stackd.gitops.sources.copied_readings import CopyReader
from stackd.gitops.trees.directory_copy import RecordingTree
from stackd.manager.sources.directory_settings import directory_source
from stackd.manager.sources.options import POLL, SYNC, SyncOptions
from tests.support.builders.live_manager import NODE, LiveManager
from tests.support.builders.planned_source import app
from tests.support.builders.sources import write
from tests.support.fakes.directory_manager import DirectoryManager


class Managers:
    """A leader, and the follower that has the directory `root`."""

    def __init__(self, manager, home):
        self.manager = manager
        self.root = home / "stacks"
        self.source = Source(name="lab", kind=SourceKind.DIRECTORY, location=str(self.root), node=NODE)
        self.owner = SourceController(UpOptions(data_dir=home / "owner"), NODE, manager.key, manager.clock)
        self.supplier = DirectorySupplier(NODE, manager.writer, self.owner.directories)
        self.follower = DirectoryManager(self.supplier)
        self.leader = SourceController(UpOptions(data_dir=home / "leader"), "leader", manager.key, manager.clock)
        self.leader.attach(manager.writer)
        self.leader.connect(self.follower)
        self.watcher = self.leader.create_watcher(self.source)

    async def poll(self, options=POLL):
        """Return the poll's error code, and the stacks after it."""
        try:
            await self.watcher.sync_now(options)
        except StackdError as error:
            return error.code, set(self.manager.view.stacks)
        return "", set(self.manager.view.stacks)


BOTH = {"shop", "blog"}
PRUNE = SyncOptions(approve_prune=True)


@pytest.fixture
def play(tmp_path):
    async def main(story):
        async with LiveManager().running() as manager:
            managers = Managers(manager, tmp_path)
            write(managers.root, {"shop.yaml": app(), "blog/stack.yaml": app()})
            await manager.submit(RaiseLevel(level=FEATURE_LEVEL))
            await manager.submit(UpdateNode(id=NODE, role=Role.MANAGER, principal=SYSTEM))
            await manager.submit(PutSource(source=managers.source, principal=SYSTEM))
            supplying = asyncio.create_task(managers.supplier.run())
            try:
                await story(managers)
            finally:
                supplying.cancel()
                await asyncio.wait([supplying])

    return lambda story: asyncio.run(main(story))


def test_copy_gives_the_same_stacks_without_the_files_and_the_environment(play, tmp_path, monkeypatch):
    files = {
        ".stackd.yaml": "{on_error: skip-stack, overrides: merge, environments: {live: {}}}",
        "blog/stack.override.yaml": app("blog:${TAG}${OWN}${UNSET:-x}", "volumes: [./page:/p, '~/h:/h'], env_file: ../empty"),
        "blog/.env": "OWN=1",
        "empty": "",
        "escaping.yaml": app(more="env_file: ../outside/env"),
        "incomplete.yaml": app(more="env_file: absent"),
        "../outside/stack.yaml": app(more="volumes: [.:/site], env_file: env"),
        "../outside/env": "A=1",
        os.fsdecode(b"notes/caf\xe9.yaml"): "",
        "unused.txt": "private",
    }

    async def story(managers):
        write(managers.root, files)
        (managers.root / "linked").symlink_to("../outside")
        (managers.root / "dangling").symlink_to("nowhere")
        monkeypatch.setenv("TAG", "7")
        monkeypatch.setenv("UNUSED", "private")
        directory = managers.owner.directories.watch(managers.source)
        own = (await directory.read()).snapshot
        copy = await directory.copy()
        await directory.close()
        shutil.rmtree(tmp_path)
        for name in ("TAG", "UNSET", "HOME"):
            monkeypatch.setenv(name, "/other")

        copied = CopyReader(key=managers.owner.directories.label_key).read(copy).snapshot
        assert copied.stack_names() == {*BOTH, "linked"}
        assert copied.variables["TAG"] == "7"
        assert [stack.spec for stack in copied.stacks] == [stack.spec for stack in own.stacks]
        assert vars(copied) | {"stacks": ()} == vars(own) | {"stacks": (), "stack_files": own.stack_files}
        assert not any(b"private" in content for content in copy.contents.values())

    play(story)


def test_only_changed_files_are_sent_and_in_parts(play, monkeypatch):
    monkeypatch.setattr("stackd.daemon.roles.directories.supplier.PART_BYTES", 16)

    async def story(managers):
        write(managers.root, {".env": ""})
        assert await managers.poll() == ("", BOTH)
        managers.follower.sent.clear()
        await managers.poll()
        assert not any(managers.follower.sent)
        write(managers.root, {"shop.yaml": app("app:2")})
        await managers.poll()
        assert b"app:1" not in b"".join(managers.follower.sent)
        assert {stack.spec.services[0].task.container.image for stack in managers.watcher.snapshot.stacks} == {"app:1", "app:2"}
        monkeypatch.setattr("stackd.gitops.sources.copied_readings.MAX_COPY_BYTES", 100)
        assert await managers.poll() == ("source.too_large", BOTH)

    play(story)


def test_deleted_file_has_its_grace_period_and_an_absent_manager_removes_nothing(play):
    async def story(managers):
        await managers.poll()
        shutil.rmtree(managers.root / "blog")
        assert await managers.poll() == ("", BOTH)
        managers.follower.is_away = True
        assert await managers.poll(PRUNE) == ("source.directory.unavailable", BOTH)
        managers.follower.is_away = False
        assert await managers.poll(SYNC) == ("", {"shop"})

    play(story)


def test_optional_file_that_the_copy_lacks_is_not_taken_for_missing(play, monkeypatch):
    keep_only = RecordingTree.keep_only
    monkeypatch.setattr(RecordingTree, "keep_only", lambda tree, files: keep_only(tree, set(files) - {("blog", ".env")}))

    async def story(managers):
        assert await managers.poll() == ("source.directory.unavailable", set())

    play(story)


@pytest.mark.parametrize("folder", ["", "blog"])
@pytest.mark.parametrize("underneath", [{}, {"blog/stack.yaml": app("old:1")}])
def test_unmounted_disk_is_an_error_until_it_or_its_files_are_back(play, tmp_path, monkeypatch, folder, underneath):
    disk = tmp_path / "stacks" / folder
    mounted = {str(disk)}
    monkeypatch.setattr("stackd.daemon.roles.directories.local.mount_points", mounted.copy)

    async def story(managers):
        await managers.poll()
        mounted.clear()
        disk.rename(tmp_path / "away")
        disk.mkdir()
        write(managers.root, underneath)
        assert await managers.poll(PRUNE) == ("source.directory.unmounted", BOTH)
        shutil.copytree(tmp_path / "away", disk, dirs_exist_ok=True)
        assert await managers.poll() == ("", BOTH)
        shutil.rmtree(managers.root / "blog")
        assert await managers.poll(SYNC) == ("", {"shop"})

    play(story)


def test_disk_without_stack_files_may_be_unmounted(play, tmp_path, monkeypatch):
    mounted = {str(tmp_path / "stacks/blog/uploads")}
    monkeypatch.setattr("stackd.daemon.roles.directories.local.mount_points", mounted.copy)

    async def story(managers):
        write(managers.root, {"blog/uploads/photo": ""})
        await managers.poll()
        mounted.clear()
        write(managers.root, {"wiki.yaml": app()})
        assert await managers.poll() == ("", {*BOTH, "wiki"})

    play(story)


@pytest.mark.parametrize("stored", [{"node": "third"}, {"location": "/srv/other"}, {"kind": SourceKind.GIT}])
def test_manager_serves_only_the_directories_of_its_own_sources(play, stored):
    async def story(managers):
        await managers.manager.submit(PutSource(source=replace(managers.source, **stored), principal=SYSTEM))
        assert await managers.poll() == ("source.not_found", set())

    play(story)


def test_request_for_a_directory_is_completed_or_refused(play):
    request = partial(PutSourceRequest, name="lab")
    staging = Source(name="lab", kind=SourceKind.GIT, location="/ops", suffix="-staging")
    refused = [
        (request(directory="stacks"), None, "source.directory.bad"),
        (request(node=NODE), None, "source.directory.bad"),
        (request(directory="/srv", node="nobody"), None, "node.unknown"),
        (request(directory="/srv", ref="main"), None, "source.git.needed"),
        (request(directory="/srv"), staging, "source.git.needed"),
    ]

    async def story(managers):
        view = managers.manager.view
        added = directory_source(view, request(directory="/srv/stacks/"), None)
        assert (added.node, added.location) == (NODE, "/srv/stacks")
        assert directory_source(view, request(needs_approval=True), added) == replace(added, needs_approval=True)
        for asked, before, code in refused:
            with pytest.raises(StackdError) as caught:
                directory_source(view, asked, before)
            assert caught.value.code == code

    play(story)
