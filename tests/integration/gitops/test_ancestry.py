"""A git source tells whether its commit descends from another, although its mirror has no history."""

import asyncio

import pytest

from stackd.gitops.sources.git_source import GitLocation, GitSource
from stackd.spec.named_environment import NamedEnvironment
from tests.support.builders.sources import Repository

pytestmark = pytest.mark.needs("git")


def test_a_commit_descends_from_its_ancestors_and_not_from_what_a_reset_dropped(tmp_path):
    repository = Repository(tmp_path / "ops")
    first, second, third, dropped = (repository.commit({"README": str(number)}) for number in range(4))
    repository.git("reset", "--hard", third)

    async def ask():
        source = GitSource(GitLocation(url=str(repository.path), allow_local=True), home=tmp_path / "mirror", environment={})
        try:
            snapshot = await source.snapshot()
            return [await snapshot.descends_from(one) for one in (second, first, dropped, "")]
        finally:
            await source.close()

    assert asyncio.run(ask()) == [True, True, False, False]


def test_an_earlier_commit_can_be_read_for_another_environment_if_it_was_fetched(tmp_path):
    repository = Repository(tmp_path / "ops")
    unfetched = repository.commit({"shop/stack.yaml": "services: {web: {image: a}}"})
    fetched = repository.commit({"shop/stack.staging.yaml": "services: {debug: {image: b}}"})

    async def ask():
        source = GitSource(GitLocation(url=str(repository.path), allow_local=True), home=tmp_path / "mirror", environment={})
        try:
            await source.snapshot()
            repository.commit({"shop/stack.staging.yaml": "services: {web: {image: b}}"})
            snapshot = await source.snapshot()
            assert await snapshot.stacks_at(unfetched) is None
            readers = (await snapshot.stacks_at(fetched), snapshot.stacks_of)
            return [len(read(NamedEnvironment("staging"))[0].spec.services) for read in readers]
        finally:
            await source.close()

    assert asyncio.run(ask()) == [2, 1]


@pytest.mark.parametrize("has_polled", [True, False], ids=["from the mirror", "after a change of leader"])
def test_an_empty_commit_has_the_files_of_its_parent_only(tmp_path, has_polled):
    repository = Repository(tmp_path / "ops")
    first, second = (repository.commit({"README": str(number)}) for number in range(2))

    async def ask():
        source = GitSource(GitLocation(url=str(repository.path), allow_local=True), home=tmp_path / "mirror", environment={})
        try:
            if has_polled:
                await source.snapshot()
            repository.git("commit", "--allow-empty", "--message", "retry")
            snapshot = await source.snapshot()
            return [await snapshot.has_files_of(commit) for commit in (second, first, "1" * 40, "a directory's digest")]
        finally:
            await source.close()

    assert asyncio.run(ask()) == [True, False, False, False]
