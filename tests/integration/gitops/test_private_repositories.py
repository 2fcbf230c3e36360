"""Tests with a private repository that requires a token and uses a CA that only the source trusts."""

from __future__ import annotations

import asyncio
from collections.abc import Iterator
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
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
