"""Old builds make way on the managers' disks. A disk here has 100 units, and a layer takes about one."""

import asyncio
import hashlib
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest
from msgspec.structs import replace

from stackd.api.agent.builds import BuildReport, ImageContent
from stackd.api.content import ContentRoom, FreeContentsRequest, SendContentRequest
from stackd.api.control.images import PushImagesRequest, UnpushImageRequest
from stackd.api.control.releases import PREVIEW_STACK_ROLLBACK, RollbackStackRequest
from stackd.api.rpc.router import RpcRouter, handlers_of
from stackd.base.errors import Refused, Unavailable
from stackd.content import claims
from stackd.content.fetcher import ContentChunk, ContentFetcher
from stackd.content.layout import stored_layout
from stackd.content.store import ContentStore, DiskBytes
from stackd.engine.admit.inputs import RecordBuild, SetImages
from stackd.engine.state.images.built_images import spare_built_images
from stackd.engine.state.values import SYSTEM
from stackd.manager.auth.authorization import Authorizer
from stackd.manager.builds.retries import FailedOnNode
from stackd.manager.builds.room import build_with_room, reservation
from stackd.manager.images import space_plan
from stackd.manager.images.content_replicator import ContentReplicator
from stackd.manager.images.push import ImagePushHandlers
from stackd.manager.images.retention import retained_images
from stackd.manager.images.space_plan import Need, images_to_drop, need_at_rest, need_to_build
from tests.explore import virtual_cli
from tests.support.builders.live_manager import ANN, play
from tests.support.images.archives import docker_archive
from tests.support.images.layered import LayerCluster, a_layer
from tests.unit.manager.sources.builds.builds_support import Project, image, pipeline

UNIT = len(a_layer("any"))
MIB = 1 << 20


class SmallStore(ContentStore):
    other_bytes = 0

    def measure_disk(self):
        used = self.other_bytes + sum(path.stat().st_size for path in self.directory.glob("*"))
        return DiskBytes(100 * UNIT, used, 100 * UNIT - used)

    def fill_to(self, percent):
        self.other_bytes += int(percent * UNIT) - self.measure_disk().used

    def layers(self):
        return sum(path.stat().st_size >= UNIT for path in self.directory.glob("*"))


class StoredProject(Project):
    """A project with two managers. Each image has a shared layer and one of its own."""

    def __init__(self, manager, home):
        super().__init__(manager)
        self.uploads = LayerCluster(home)
        self.store = self.uploads.store = SmallStore(home / "leader")
        self.other_id = next(iter(manager.view.nodes))
        self.is_other_away = False
        self.leader = self._replicator("leader", self.store)
        self.other = self._replicator(self.other_id, SmallStore(home / "other"))
        self.desk = ImagePushHandlers(self.leader, manager.writer)

    def _replicator(self, me, store):
        async def fetch(digest, offset):
            data = self.store.path(digest).read_bytes()
            yield ContentChunk(data[offset:], len(data))

        async def members():
            return [SimpleNamespace(node=node, is_voter=True) for node in ("leader", self.other_id)]

        async def hold(_address, request):
            return await self.other.hold(request, ANN)

        async def free(_address, request):
            if self.is_other_away:
                raise Unavailable("api.manager.unreachable", "away")
            return await self.other.space.free(request, ANN)

        peers = SimpleNamespace(me=me, address_of={self.other_id: "address"}.get)
        consensus = SimpleNamespace(members=members)
        return ContentReplicator(ContentFetcher(store, fetch), self.manager.writer, consensus, peers, hold, free)

    async def _record(self, key, content, principal, *_, **__):
        pushed = self.uploads.push(image(content), docker_archive(a_layer("base"), a_layer(content)))
        digests = (pushed.layout, *stored_layout(self.store, pushed.layout).digests)
        self.store.claims.add(key, digests)
        await self.leader.replicate(digests)
        await self.execute(
            RecordBuild(build=key, image=replace(pushed, pushed_at=self.manager.writer.now), principal=principal)
        )
        self.store.claims.release(key, digests)
        return pushed.name

    async def release(self, code):
        commit = await self.push({"shop/src/code": code})
        await self.build(code)
        return commit

    def kept(self):
        names = {pushed.name for pushed in self.view.cluster.images}
        return "".join(code for code in "1234567" if image(code) in names)


@pytest.fixture
def after_six_releases(tmp_path, monkeypatch):
    async def call_at_once(function, *arguments, **options):
        return function(*arguments, **options)

    monkeypatch.setattr(asyncio, "to_thread", call_at_once)
    for name, value in virtual_cli.REPLACEMENTS.items():
        monkeypatch.setattr(name, value)

    def run(story):
        async def main(manager):
            project = StoredProject(manager, tmp_path)
            following = asyncio.create_task(project.other.run())
            await project.start()
            project.calls = RpcRouter(project.handlers | handlers_of(project.desk), access=Authorizer(lambda: project.view))
            project.commits = {code: await project.release(code) for code in "23456"}
            await story(project)
            following.cancel()

        play(main)

    return run


def test_as_many_old_builds_go_as_needed_but_no_rollback_target_or_image_pushed_by_hand(after_six_releases):
    async def story(project):
        await project.desk.push(PushImagesRequest(content=project.uploads.upload(docker_archive(a_layer("own")))), ANN)
        for percent, kept in ((82, "123456"), (84.5, "3456"), (99, "456")):
            project.store.fill_to(percent)
            await project.leader.space.make_room("leader", need_at_rest)
            assert project.kept() == kept
            assert project.store.layers() == project.other.store.layers() == len(kept) + 2

        preview = project.calls.call(PREVIEW_STACK_ROLLBACK, RollbackStackRequest(stack="shop", to="2"), ANN)
        assert await project.refusal(preview) == "build.image.gone"
        await project.run("rollback shop --yes", 0)
        await project.run("rollback shop --yes", 0)
        assert project.image() == image("4")

    after_six_releases(story)


def test_room_is_made_for_a_copy_on_another_manager_and_for_an_upload_that_can_fit(after_six_releases):
    async def story(project):
        project.other.store.fill_to(94.5)
        await project.release("7")
        assert project.kept() == "234567"

        project.store.fill_to(94.5)
        with pytest.raises(Refused, match="not enough disk space"):
            await project.leader.receive(SendContentRequest(digest="a" * 64, size_bytes=50 * UNIT), ANN)
        assert project.kept() == "234567"
        await project.leader.receive(SendContentRequest(digest="b" * 64, size_bytes=2 * UNIT), ANN)
        assert project.kept() == "4567"

    after_six_releases(story)


def test_a_stopped_build_starts_again_as_long_as_room_can_be_made_on_its_disk(after_six_releases, monkeypatch):
    monkeypatch.setattr(space_plan, "build_reserve_bytes", lambda _: 5 * UNIT)
    monkeypatch.setattr(space_plan, "MIN_GROWTH_BYTES", 0)

    async def story(project):
        async def starts_on(node, **facts):
            build = AsyncMock(side_effect=FailedOnNode(node, BuildReport(code="build.disk", **facts)))
            with pytest.raises(FailedOnNode):
                await build_with_room(build, node, project.leader)
            return build.call_count, project.kept()

        project.store.fill_to(94.5)
        assert await starts_on("worker", is_data_disk_full=True) == (1, "123456")
        assert await starts_on("leader") == (1, "123456"), "Docker's own disk is full"
        assert await starts_on("leader", is_data_disk_full=True, has_gained_room=True) == (9, "123456")
        assert await starts_on("leader", is_data_disk_full=True) == (3, "456")

    after_six_releases(story)


def test_a_new_image_keeps_a_layer_of_the_old_one_that_makes_way_for_it(after_six_releases):
    async def story(project):
        _, shared = stored_layout(project.store, project.view.cluster.images[0].layout).digests
        project.store.fill_to(94.5)
        with reservation(project.leader) as reserve:
            await reserve([ImageContent(digest=digest, size_bytes=UNIT) for digest in (shared, "a" * 64)])
            assert (project.kept(), project.store.has(shared)) == ("3456", True)
        await project.leader.space.free_everywhere(())
        assert not project.store.has(shared)

    after_six_releases(story)


def test_a_removal_frees_all_but_what_an_upload_counts_on(after_six_releases):
    async def story(project):
        _, layer = stored_layout(project.store, project.view.cluster.images[0].layout).digests
        mounted = project.store.add(lambda file: file.write(b"files of a deployment to come")).digest
        await project.leader.receive(SendContentRequest(digest=layer, size_bytes=UNIT), ANN)
        assert "warning" not in await project.run(f"image rm --pushed {image('1')} {image('2')}", 0)
        assert (project.store.layers(), project.store.has(layer), project.store.has(mounted)) == (6, True, True)

        await project.desk.push(PushImagesRequest(content=project.uploads.upload(docker_archive(a_layer("1")))), ANN)
        project.is_other_away = True
        await project.desk.unpush(UnpushImageRequest(name="app:1"), ANN)
        assert not project.store.has(layer)

        whole = docker_archive(a_layer("whole"))
        digest = hashlib.sha256(whole).hexdigest()
        await project.leader.receive(SendContentRequest(digest=digest, size_bytes=len(whole), data=whole), ANN)
        await project.desk.push(PushImagesRequest(content=digest), ANN)
        await project.desk.unpush(UnpushImageRequest(name="app:1"), ANN)
        assert not project.store.has(digest)

        ahead = FreeContentsRequest(index=project.manager.writer.applied.index + 1000)
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(project.other.space.free(ahead, ANN), 5)
        assert project.other.store.has(layer), "a manager that lags behind deletes nothing"

    after_six_releases(story)


def test_the_list_shows_commit_and_use_and_only_a_user_removes_an_image_in_use(after_six_releases):
    async def story(project):
        await project.run("rollback shop --yes", 0)
        listed = await project.run("image ls --pushed", 0)
        uses = {"6": "waiting", "5": "running", "4": "rollback", "2": "history"}
        places = [listed.index(f"{image(code)} {project.commits[code][:12]} {use}") for code, use in uses.items()]
        assert places == sorted(places)

        await project.execute(SetImages(removed=(image("1"), image("5")), principal=SYSTEM, makes_room=True))
        assert project.kept() == "23456"
        assert f"warning: {image('5')} is in use" in await project.run(f"image rm --pushed {image('5')}", 0)

    after_six_releases(story)


def test_an_image_stays_while_it_waits_for_a_promotion():
    async def story(manager):
        project = await pipeline(manager, "promote: commit,")
        del project.sources["main"]  # it isn't polled, so it has no build of its own for the commit
        for code in "23456":
            await project.push({"shop/src/code": code})
            await project.build(code, "staging")
            if code == "2":
                await project.poll(700)
        assert spare_built_images(project.view, retained_images(project.view)) == [image("3", "shop-staging")]

    play(story)


def test_a_shared_or_claimed_layer_frees_nothing():
    files = {"a": {"x": 5}, "b": {"x": 5, "y": 5}, "c": {"z": 5}, "d": {"w": 5}}
    assert images_to_drop(Need(5, 0), "abcd", files, ()) == ["a", "b"]
    assert images_to_drop(Need(10, 0), "abcd", files, {"y"}) == ["a", "b", "c"]


def test_small_images_stay_on_a_disk_that_other_data_has_filled():
    need = need_at_rest(ContentRoom(disk_bytes=10_000, used_bytes=9000, free_bytes=1000))
    assert images_to_drop(need, "ab", {"a": {"x": 5}, "b": {"y": 5}}, ()) == []


@pytest.mark.parametrize(("free", "wanted", "least"), [(456, 200, 0), (260, 32, 0), (200, 88, 56)])
def test_the_room_of_a_stopped_build_is_doubled(free, wanted, least):
    room = ContentRoom(disk_bytes=2048 * MIB, used_bytes=(2048 - free) * MIB, free_bytes=free * MIB)
    assert need_to_build(room) == Need(wanted * MIB, least * MIB)


def test_a_claim_ends_with_the_last_transfer_of_its_owner_or_when_it_is_abandoned(monkeypatch):
    held = claims.ContentClaims()
    held.add("ann", "ab")
    held.add("ann", "a")
    held.release("ann", "ab")
    held.release("bob", "a")
    assert held.digests() == {"a"}
    monkeypatch.setattr(claims, "CLAIM_SECONDS", 0)
    assert not held.digests()
