"""Tests with a private repository that requires a token and uses a CA that only the source trusts."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest

from stackd.base.errors import StackdError
from stackd.daemon.roles.source_previews import MirrorPreviews
from stackd.engine.state.model import Source
from stackd.engine.state.store import Store
from stackd.engine.state.values import SourceKind
from stackd.gitops.git.credentials import Credentials
from stackd.gitops.sources.git_source import GitLocation, GitSource
from tests.support.builders.sources import Repository, a_stack_file
from tests.support.hosts.node import free_port
from tests.support.pki.certificates import Authority
from tests.support.servers.git import https_server

pytestmark = pytest.mark.needs("git", "net")

TOKEN = "t0k3n"


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def authority(tmp_path: Path, port: int) -> Iterator[Authority]:
    """Serve a repository with one stack over HTTPS, and yield the server's CA."""
    Repository(tmp_path / "served" / "infra").commit({"shop.yaml": a_stack_file()})
    authority = Authority(tmp_path)
    with https_server((), tmp_path / "served", authority.issue("server"), TOKEN, port):
        yield authority


def stacks(home: Path, url: str, credentials: Credentials) -> set[str]:
    async def main() -> set[str]:
        source = GitSource(GitLocation(url=url), home=home, environment={}, credentials=credentials)
        try:
            return set((await source.snapshot()).stack_names())
        finally:
            await source.close()

    return asyncio.run(main())


def test_git_source_authenticates_with_token_and_ca_without_writing_the_token_to_disk(
    authority: Authority, port: int, tmp_path: Path
) -> None:
    root, url, home = authority.certificate.read_text(), f"https://127.0.0.1:{port}/infra/.git", tmp_path / "mirror"
    with pytest.raises(StackdError, match="certificate"):
        stacks(home, url, Credentials(user="deploy", token=TOKEN))
    with pytest.raises(StackdError, match="Authentication failed"):
        stacks(home, url, Credentials(user="deploy", token="another", authority=root))
    assert stacks(home, url, Credentials(user="deploy", token=TOKEN, authority=root)) == {"shop"}
    named = url.replace("https://", "https://deploy@")
    assert stacks(home, named, Credentials(token=TOKEN, authority=root)) == {"shop"}
    assert not [path for path in home.rglob("*") if path.is_file() and TOKEN.encode() in path.read_bytes()]


def with_history(tmp_path: Path, port: int, authority: Authority) -> tuple[GitSource, str, str]:
    """Return a reader with a new mirror, and two commits before the newest one."""
    repository = Repository(tmp_path / "served" / "history")
    files = {".stackd.yaml": "build: true", "shop.yaml": "services: {web: {build: .}}", "Dockerfile": "FROM scratch"}
    good = repository.commit(files | {"app": "good"})
    bad = repository.commit({"app": "bad"})
    repository.commit({"other": "new"})
    credentials = Credentials(user="deploy", token=TOKEN, authority=authority.certificate.read_text())
    location = GitLocation(url=f"https://127.0.0.1:{port}/history/.git")
    return GitSource(location, home=tmp_path / "mirror", environment={}, credentials=credentials), good, bad


def test_plan_looks_up_earlier_commits_with_the_credentials(authority: Authority, port: int, tmp_path: Path) -> None:
    reader, good, bad = with_history(tmp_path, port, authority)
    previews = MirrorPreviews(lambda *_: reader, lambda: SimpleNamespace(view=Store().view), None)

    async def main() -> list[bool | None]:
        snapshot = (await previews.read(Source(name="main", kind=SourceKind.GIT, location=""), "")).snapshot
        return await asyncio.gather(
            snapshot.descends_from(good), snapshot.has_files_of(good), snapshot.keeps_change("shop", good, bad)
        )

    assert asyncio.run(main()) == [True, False, True]


def test_closed_source_does_not_contact_the_host(authority: Authority, port: int, tmp_path: Path) -> None:
    reader, good, _ = with_history(tmp_path, port, authority)

    async def main() -> None:
        snapshot = await reader.snapshot()
        await reader.close()
        await snapshot.descends_from(good)

    with pytest.raises(StackdError, match="the source has been closed"):
        asyncio.run(main())
