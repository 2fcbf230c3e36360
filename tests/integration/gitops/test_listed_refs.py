"""A poll asks the server only for the kinds of refs that it needs."""

import asyncio

import pytest

from stackd.gitops.git import command
from stackd.gitops.sources.git_source import GitLocation, GitSource
from tests.support.builders.sources import Repository, a_stack_file

pytestmark = pytest.mark.needs("git")


@pytest.mark.parametrize(
    ("ref", "needs_all"), [("main", False), ("v1.0.0", False), ("tags:v*", False), ("refs/pull/1/head", True), ("", True)]
)
def test_server_sends_the_refs_of_pull_requests_only_if_git_cannot_avoid_it(tmp_path, monkeypatch, ref, needs_all):
    repository = Repository(tmp_path / "ops")
    commit = repository.commit({"shop.yaml": a_stack_file()})
    repository.git("tag", "-a", "-m", "first", "v1.0.0")
    repository.git("update-ref", "refs/pull/1/head", commit)
    trace = tmp_path / "packets"
    environment = command.git_environment
    monkeypatch.setattr(command, "git_environment", lambda *given: environment(*given) | {"GIT_TRACE_PACKET": str(trace)})
    source = GitSource(GitLocation(url=str(repository.path), ref=ref, allow_local=True), home=tmp_path / "home", environment={})
    assert asyncio.run(source.snapshot()).label == commit
    assert ("refs/pull/1/head" in trace.read_text()) is needs_all
