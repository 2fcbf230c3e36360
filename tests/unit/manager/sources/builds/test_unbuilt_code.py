"""The result of a commit says when it has changed code that no new image has."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from stackd.api.control.service import UPDATE, UpdateRequest
from stackd.base.time import Instant
from stackd.engine.admit.inputs import ForceUpdate, SetImages
from stackd.engine.state.values import SYSTEM, PushedImage
from stackd.gitops.snapshot import ChangedCode
from stackd.gitops.sources.git_source import GitLocation, GitSource
from stackd.manager.sources.builds.unbuilt_code import unbuilt_code_warnings
from tests.support.builders.live_manager import ANN, LiveManager, play
from tests.support.builders.planned_source import PlannedSource
from tests.support.builders.sources import Repository
from tests.unit.manager.deploy.local_builds_support import NEW, OLD, TAG, build

COMPOSE = """\
services:
  web: {image: web, build: .., env_file: web.env}
  api: {image: api, build: {context: ../api, dockerfile: ../docker/api}}
  remote: {image: remote, build: "https://example.org/remote.git"}
  db: {image: db}
"""
FILES = {
    "deploy/compose.yaml": COMPOSE,
    "deploy/web.env": "A=1",
    ".dockerignore": "# notes\n*.md\n!LICENSE.md\n/api\ndocker/\n",
    "api/main.py": "1",
    "docker/api": "FROM scratch",
    "app.py": "1",
}


@pytest.mark.needs("git")
@pytest.mark.parametrize(
    ("edited", "services"),
    [
        ("app.py", ["web"]),
        ("README.md", []),
        ("LICENSE.md", ["web"]),
        ("templates/page.md", ["web"]),
        ("api/main.py", ["api"]),
        ("docker/api", ["api"]),
        ("deploy/web.env", []),
        ("deploy/compose.yaml", []),
    ],
)
def test_only_the_files_that_a_build_reads_are_its_code(tmp_path: Path, edited: str, services: list[str]) -> None:
    repository = Repository(tmp_path / "repo")
    first = repository.commit(FILES)
    repository.commit({edited: FILES.get(edited, "") + "\n# edited\n"})
    location = GitLocation(url=str(repository.path), path="deploy", allow_local=True)
    source = GitSource(location, home=tmp_path / "mirror", environment={})

    async def read() -> None:
        await source.snapshot(first)
        changes = await (await source.snapshot()).code_changed_since(first)
        assert [(change.service, change.paths) for change in changes] == [(service, (edited,)) for service in services]
        await source.close()

    asyncio.run(read())


def stack(image: str, release: int = 1) -> dict[str, str]:
    return {"shop.yaml": f"services: {{web: {{image: '{image}', build: ., environment: {{RELEASE: '{release}'}}}}}}"}


async def hints(source: PlannedSource, stacks: tuple[str, ...] = ("shop",)) -> list[str]:
    async def changed(_commit: str) -> list[ChangedCode]:
        return [ChangedCode("shop", "web", ("app.py",))]

    snapshot = replace(await source.snapshot(), code_changed_since=changed)
    return [warning.hint for warning in await unbuilt_code_warnings(source.manager.view, source.name, snapshot, stacks)]


def test_code_is_unbuilt_until_a_commit_names_another_tag() -> None:
    async def story(manager: LiveManager) -> None:
        source = await PlannedSource(manager).add()
        await source.push(stack("web:1"))
        assert await hints(source) == [], "the first commit has nothing to compare with"
        await source.push({"app.py": "2"})
        assert ["stackd image set" in hint for hint in await hints(source)] == [True]
        assert await hints(source, ("blog",)) == []
        await source.push({"app.py": "3", **stack("web:3")})
        assert await hints(source) == []

    play(story)


def test_code_is_unbuilt_until_tasks_run_a_later_push_of_its_tag() -> None:
    async def story(manager: LiveManager) -> None:
        async def push_image() -> None:
            await asyncio.sleep(1)
            image = PushedImage(name="web:1", content="0", size_bytes=1, pushed_at=Instant(manager.writer.now))
            await manager.submit(SetImages(images=(image,), principal=SYSTEM))
            await asyncio.sleep(1)

        source = await PlannedSource(manager).add()
        await push_image()
        await source.push(stack("web:1"))
        await asyncio.sleep(1)
        await source.push({"app.py": "2", **stack("web:1", 2)})
        by_hand = "build the image, then run `stackd image push web:1` and `stackd restart shop_web`"
        assert await hints(source) == [f"set `build: true` in .stackd.yaml; or {by_hand}"]
        await push_image()
        assert len(await hints(source)) == 1
        await manager.submit(ForceUpdate(name="shop_web", principal=SYSTEM))
        await manager.settle()
        assert await hints(source) == []
        await push_image()
        await source.push({"app.py": "3", **stack("web:1", 3)})
        assert await hints(source) == [], "the image was pushed first, and the commit has replaced the tasks"

    play(story)


def test_code_is_unbuilt_until_the_hinted_command_deploys_a_new_local_build() -> None:
    async def story(manager: LiveManager) -> None:
        source = await PlannedSource(manager).add()
        manager.local_images.add(TAG)
        build(manager, OLD)
        await source.push(stack(TAG))
        await source.push({"app.py": "2"})
        (hint,) = await hints(source)
        assert f"service update --override --image {TAG} shop_web" in hint
        build(manager, NEW)
        await manager.calls.call(UPDATE, UpdateRequest(name="shop_web", image=TAG, override=True), ANN)
        assert await hints(source) == []

    play(story)
