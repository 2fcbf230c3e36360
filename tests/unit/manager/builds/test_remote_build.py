"""The leader's steps drive a real node's builder, whose `docker` is a script that runs the Dockerfile with a shell."""

import asyncio
import json
import os
from contextlib import asynccontextmanager, nullcontext
from functools import partial
from types import SimpleNamespace
from unittest.mock import AsyncMock

import pytest

from stackd.agent.builds import node_build, upkeep
from stackd.agent.builds.builder import NodeBuilder
from stackd.agent.builds.logs import BuildLogs
from stackd.agent.executor.docker.registry_logins import DockerLogins
from stackd.api.agent.build_logs import BuildLinesRequest
from stackd.api.agent.builds import PIECE_BYTES, BuildRequest, CheckBuilder, EndBuild, SendFiles, WatchBuild
from stackd.base.errors import StackdError, Unavailable
from stackd.base.records import encode
from stackd.content.layout import open_joined, stored_layout
from stackd.content.store import ContentStore
from stackd.engine.state.model.builds import Build
from stackd.images.logins import RegistryLogin
from stackd.manager.builds.progress import BuildLog
from stackd.manager.builds.remote_build import RemoteBuild
from stackd.manager.builds.retries import failure_kind
from stackd.spec.builds.recipe import BuildRecipe
from tests.support.images.archives import docker_archive, tar_of
from tests.unit.builds.context_support import Commit

DOCKER = """#!/bin/sh
echo "$@" >>"$0.calls"
for context; do :; done
case $1 in
  --version) echo "Docker version 28.0.0" ;;
  buildx) test -e "$0.buildx" ;;
  build) cd "$context" && sh "${3#--file=}" && echo sha256:1 >"${2#--iidfile=}" ;;
  save) cat "$0.tar" ;;
  image) exit 1 ;;
esac
"""
ARCHIVE = docker_archive(tar_of({"large": b"x" * 3 * PIECE_BYTES}))


class Bench:
    def __init__(self, home, group):
        self.home = home
        self.store = ContentStore(home / "content")
        self.messages = []
        images = SimpleNamespace(
            data_root="",
            image_root="",
            collector=SimpleNamespace(remove_task_layers=None),
            remove_old_builds=AsyncMock(),
            logins=DockerLogins("id", home / "certs"),
            adding=lambda *_, **__: nullcontext(),
            own_built=print,
            expect_built=lambda *_: None,
        )
        self.logs = BuildLogs(home / "builds/logs")
        self.builder = NodeBuilder(images, "unix:///engine", home / "builds", self.logs, group)

    async def ask(self, name, step):
        report = await self.builder.answer(BuildRequest(build=name, step=step))
        self.messages.append((step, report))
        return report

    def remote(self, name, script, files=None, **options):
        recipe = BuildRecipe(context="", dockerfile="Dockerfile")
        commit = Commit({"Dockerfile": script, **(files or {})})
        return RemoteBuild(
            build=Build(source="ops", stack="shop", inputs=name, commit="c", services=("web",), recipe=recipe),
            node="node1",
            ask=partial(self.ask, name),
            open_commit=lambda: nullcontext((commit.tree.entries, commit)),
            store=self.store,
            log=BuildLog(),
            **{"logins": (), **options},
        )

    def calls(self, command):
        return [line for line in (self.home / "docker.calls").read_text().splitlines() if line.startswith(f"{command} ")]

    async def start(self, remote):
        """Run a build in the background until it has printed something."""
        task = asyncio.create_task(remote.run())
        while not remote.log.lines:
            await asyncio.sleep(0.01)
        return task


@pytest.fixture
def bench(tmp_path, monkeypatch):
    (tmp_path / "docker").write_text(DOCKER)
    (tmp_path / "docker").chmod(0o755)
    (tmp_path / "docker.buildx").touch()
    (tmp_path / "docker.tar").write_bytes(ARCHIVE)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")

    @asynccontextmanager
    async def provide():
        async with asyncio.timeout(60), asyncio.TaskGroup() as group:
            running = Bench(tmp_path, group)
            yield running
            for name in "ab":
                await running.ask(name, EndBuild())

    return provide


def test_context_and_image_travel_in_pieces_and_only_once(bench):
    async def main():
        async with bench() as node:
            files = {"large": "y" * (3 * PIECE_BYTES + 1), "empty": ""}
            remote = node.remote("a", "wc -c large empty", files)
            with open_joined(node.store, stored_layout(node.store, await remote.run())) as file:
                assert file.read() == ARCHIVE
            assert remote.log.lines[0].split() == [str(3 * PIECE_BYTES + 1), "large"]
            assert max(len(encode(message)) for message in node.messages) < 2.1 * PIECE_BYTES

            node.messages.clear()
            await node.remote("b", "true", files).run()
            assert sum(len(encode(message)) for message in node.messages) < 10_000
        assert "--keep-storage=" in node.calls("builder")[-1]

    asyncio.run(main())


def test_the_client_gets_the_logins_of_the_cluster_and_no_variable_of_the_daemon(bench, monkeypatch):
    monkeypatch.setenv("DAEMON_SECRET", "swordfish")

    async def main():
        async with bench() as node:
            logins = (RegistryLogin(registry="docker.io", user="ann", password="pw"),)
            remote = node.remote("a", 'cat "$DOCKER_CONFIG/config.json"; echo; env', logins=logins)
            await remote.run()
            assert json.loads(remote.log.lines[0])["auths"] == {"https://index.docker.io/v1/": {"auth": "YW5uOnB3"}}
            assert "swordfish" not in "".join(remote.log.lines)
            assert not [path for path in (node.home / "builds").rglob("config.json") if not path.is_symlink()]

    asyncio.run(main())


def test_the_nodes_login_is_used_for_a_base_image_unless_the_cluster_has_credentials(bench, tmp_path, monkeypatch):
    of_node = {"auth": "bm9kZTpwdw=="}
    (tmp_path / "config.json").write_text(json.dumps({"auths": dict.fromkeys(("a.test", "b.test", "unused.test"), of_node)}))
    monkeypatch.setenv("DOCKER_CONFIG", str(tmp_path))

    async def main():
        async with bench() as node:
            script = 'exec cat "$DOCKER_CONFIG/config.json"\nFROM a.test/base\nFROM b.test/base'
            remote = node.remote("a", script, logins=(RegistryLogin(registry="b.test", user="ann", password="pw"),))
            await remote.run()
            assert json.loads(remote.log.lines[0])["auths"] == {"a.test": of_node, "b.test": {"auth": "YW5uOnB3"}}

    asyncio.run(main())


def test_a_failed_build_leaves_its_last_lines_and_can_be_repeated(bench):
    async def main():
        async with bench() as node:
            for _ in range(2):
                remote = node.remote("a", r"seq 2000; printf '\033[2Jbroken\n'; false")
                with pytest.raises(StackdError, match="on node1: docker build failed"):
                    await remote.run()
                assert remote.log.lines[-2] == "2000"
                assert "\033" not in remote.log.lines[-1]
            assert len(node.calls("build")) == 2
            attempts = (await node.logs.attempts("shop")).items
            assert [attempt.state for attempt in attempts] == ["failed", "failed"]
            page = await node.logs.read(BuildLinesRequest(stack="shop", started_at=attempts[0].started_at))
            assert [line.text for line in page.lines[:2000]] == [str(number + 1) for number in range(2000)]

    asyncio.run(main())


def test_a_new_leader_continues_the_running_build(bench, tmp_path):
    script = f"echo '#5 [web 2/3] RUN make'; until test -e {tmp_path}/go; do sleep 0.02; done"

    async def main():
        async with bench() as node:
            (await node.start(node.remote("a", script))).cancel()
            remote = node.remote("a", script)
            running = await node.start(remote)
            assert remote.log.step == "step 2 of 3"
            (tmp_path / "go").touch()
            await running
            assert len(node.calls("build")) == 1

    asyncio.run(main())


def test_another_build_ends_the_running_one_before_it_starts(bench, tmp_path):
    async def main():
        async with bench() as node:
            first = await node.start(node.remote("a", f"exec flock {tmp_path}/lock sh -c 'echo begun; sleep 100'"))
            await node.remote("b", f"flock --wait 5 {tmp_path}/lock true").run()
            with pytest.raises(Unavailable, match="interrupted"):
                await first

    asyncio.run(main())


def test_a_build_that_hangs_times_out(bench, monkeypatch):
    monkeypatch.setattr(node_build, "TIMEOUT_SECONDS", 0.3)

    async def main():
        async with bench() as node:
            with pytest.raises(StackdError, match="the build was stopped after") as raised:
                await node.remote("a", "sleep 100").run()
            assert (raised.value.report.code, failure_kind(raised.value)) == ("build.timeout", "final")

    asyncio.run(main())


def test_a_build_that_no_leader_asks_about_ends(bench, monkeypatch):
    monkeypatch.setattr(node_build, "ABANDONED_SECONDS", 0.2)

    async def main():
        async with bench() as node:
            asking = asyncio.create_task(node.remote("a", "sleep 100").run())
            while not node.messages:
                await asyncio.sleep(0)
            asking.cancel()
            await asyncio.gather(*(task for task in asyncio.all_tasks() if task.get_name() == "build"))
            for step in (WatchBuild(), SendFiles(pieces=())):
                assert (await node.ask("a", step)).phase == "unknown"

    asyncio.run(main())


def test_a_client_without_buildx_is_named_by_the_check_and_by_a_failed_build(bench, tmp_path):
    async def main():
        async with bench() as node:
            assert (await node.ask("", CheckBuilder())).error == ""
            assert (await node.ask("", CheckBuilder(only_room=True))).room_bytes > 0
            (tmp_path / "docker.buildx").unlink()
            assert "buildx" in (await node.ask("", CheckBuilder())).error
            with pytest.raises(StackdError, match="lacks the plugin buildx"):
                await node.remote("a", "false").run()

    asyncio.run(main())


def test_only_the_most_recently_used_contexts_are_kept(tmp_path):
    folders = []
    for number in range(upkeep.KEPT_FOLDERS + 2):
        folders.append(upkeep.use_folder(tmp_path, str(number)))
        os.utime(folders[-1], (number, number))

    assert [folder.exists() for folder in folders] == [False, False, *[True] * upkeep.KEPT_FOLDERS]


def test_an_ordinary_build_uses_the_cache_and_the_base_images_that_are_present(bench):
    async def main():
        async with bench() as node:
            await node.remote("a", "true").run()
            (call,) = node.calls("build")
            assert {"--no-cache", "--pull"}.isdisjoint(call.split())

    asyncio.run(main())
