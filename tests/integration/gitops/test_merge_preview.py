"""Previews of merges, with real git."""

from __future__ import annotations

import asyncio

import pytest

from stackd.base.errors import Refused
from stackd.gitops.git import merge as git_merge
from stackd.gitops.sources.git_source import GitLocation, GitSource
from tests.support.builders.sources import Repository, a_stack_file

pytestmark = pytest.mark.needs("git")


def test_pull_request_preview_merges_a_branch_that_is_behind_and_refuses_a_merge_conflict(tmp_path, monkeypatch) -> None:
    monkeypatch.setattr(git_merge, "MERGE_DEPTHS", (1, 10))
    repository = Repository(tmp_path / "ops")
    repository.commit({"shop.yaml": a_stack_file()})
    repository.git("checkout", "-qb", "change")
    head = repository.commit({"shop.yaml": a_stack_file("app:${TOKEN}")})
    repository.git("checkout", "-q", "main")
    base = repository.commit({"wiki.yaml": a_stack_file()})
    location = GitLocation(url=str(repository.path), allow_local=True)
    source = GitSource(location, home=tmp_path / "mirror", environment={"TOKEN": "a-long-secret"})

    preview = asyncio.run(source.merged("change"))
    images = {one.spec.name: one.spec.services[0].task.container.image for one in preview.snapshot.stacks}
    assert (preview.snapshot.label, preview.base, images) == (head, base, {"shop": "app:a-long-secret", "wiki": "app:1"})
    assert preview.snapshot.variables == {"TOKEN": "a-long-secret"}

    repository.commit({"shop.yaml": a_stack_file("app:3")})
    with pytest.raises(Refused, match=r"conflicts in shop\.yaml"):
        asyncio.run(source.merged("change"))
