"""A commit that changes code which nothing builds is stopped."""

from __future__ import annotations

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.snapshot import ChangedCode
from stackd.gitops.sources.git_source import GitLocation, GitSource
from tests.support.builders.live_manager import LiveManager, play
from tests.support.builders.planned_source import PlannedSource, app
from tests.support.builders.sources import Repository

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
        ("NOTES.md", []),
        ("README.rst", []),
        (".github/workflows/test.yml", []),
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


class CodeSource(PlannedSource):
    """A source in which `app.py` is the code of shop's web."""

    def _snapshot_of(self, files):
        async def changed(commit: str) -> list[ChangedCode]:
            return (
                [ChangedCode("shop", "web", ("app.py",))] if self.commits[commit].get("app.py") != files.get("app.py") else []
            )

        return replace(super()._snapshot_of(files), code_changed_since=changed)


def stack(image: str, release: int = 1) -> dict[str, str]:
    return {"shop.yaml": f"services: {{web: {{image: '{image}', build: ., environment: {{RELEASE: '{release}'}}}}}}"}


def test_changed_code_stops_its_stack_until_a_commit_names_another_tag() -> None:
    async def story(manager: LiveManager) -> None:
        source = await CodeSource(manager).add()
        await source.push({"app.py": "1", **stack("web:1"), "blog.yaml": app("blog:1")})
        source.commit({"app.py": "2", "blog.yaml": app("blog:2")})
        assert "nothing builds it" in repr(await source.plan())
        for later in ({}, {"README.md": "unrelated"}, stack("web:1", 2)):
            with pytest.raises(StackdError, match=r"changes code of web \(app.py\), but nothing builds it"):
                await source.push(later)
        assert source.images() == {"shop": "web:1", "blog": "blog:2"}
        await source.push(stack("web:2", 2))
        assert source.images()["shop"] == "web:2"

    play(story)


@pytest.mark.parametrize(
    "commit",
    [
        {"app.py": "2", **stack("web:2", 2)},
        {"app.py": "2", **stack("web:1", 2), ".stackd.yaml": "build: false"},
        {"app.py": "2", **stack("web:1", 2), ".stackd.yaml": "stacks: {shop: {build: false}}"},
        stack("web:1", 2),
    ],
)
def test_commit_with_a_new_tag_a_choice_or_no_code_is_deployed(commit: dict[str, str]) -> None:
    async def story(manager: LiveManager) -> None:
        source = await CodeSource(manager).add()
        await source.push({"app.py": "1", **stack("web:1")})
        await source.push(commit)
        assert manager.view.specs[manager.view.service_named("shop_web").spec].spec.container.env == ("RELEASE=2",)

    play(story)
