"""The commands that deploy from git."""

import pytest

from tests.integration.commands.stacks_support import a_service, a_stack, releases, running, write_shop
from tests.support.builders.sources import Repository

pytestmark = pytest.mark.needs("root", "net", "git")


@pytest.fixture
def repository(stackd, tmp_path):
    """Provide a repository whose first commit the source `ops` has deployed."""
    repository = Repository(tmp_path / "ops")
    commit(repository, "1")
    stackd(f"source add ops --git {repository.path} --ref main --interval 1h")
    stackd("sync --wait")
    return repository


def commit(repository, release):
    return repository.commit({"shop.yaml": a_stack({"web": a_service(release)})})


@pytest.mark.commands("source add", "sync", "source ls", "source inspect", "source update", "source rm")
def test_a_source_deploys_its_branch_until_it_is_removed(stackd, node, repository):
    assert (stackd.names("source ls"), releases(node)) == (["ops"], ["1"])
    repository.git("switch", "--create", "release")
    second = commit(repository, "2")
    stackd("source update ops --ref release")
    stackd("sync ops --wait")
    assert releases(node) == ["2"]
    assert [(source["ref"], source["label"]) for source in stackd.items("source inspect ops")] == [("release", second)]

    tasks = running(node)
    stackd("source rm ops")
    assert (node.status().sources, running(node)) == ((), tasks)


@pytest.mark.commands("source suspend", "source resume")
def test_a_commit_waits_while_its_source_is_suspended(stackd, node, repository):
    stackd("source suspend ops --reason 'moving the database'")
    commit(repository, "2")
    assert "moving the database" in stackd("sync ops --wait", code=3).err
    assert releases(node) == ["1"]
    stackd("source resume ops")
    node.eventually(lambda: releases(node) == ["2"], "the commit is deployed")


@pytest.mark.commands("approve", "history", "diff", "rollback")
def test_an_approved_commit_is_in_the_history_and_is_rolled_back(stackd, node, repository):
    first = repository.git("rev-parse", "HEAD")
    stackd("source update ops --approval manual")
    second = commit(repository, "2")
    assert "stackd approve ops" in stackd("sync").out
    assert releases(node) == ["1"]
    stackd("approve ops")
    assert releases(node) == ["2"]

    assert [revision["commit"] for revision in stackd.items("history --source ops")][:2] == [second, first]
    assert "shop_web  environment: RELEASE changed" in stackd(f"diff {first[:8]} {second[:8]}").out
    stackd("rollback shop")
    assert releases(node) == ["1"]


def test_a_change_by_hand_needs_override_and_lasts_until_a_sync(stackd, node, repository):
    assert "shop.yaml" in stackd("service scale shop_web=2", code=3).err
    stackd("stack rm shop", code=3)
    write_shop("2")
    stackd("apply -f shop.yaml", code=3)

    stackd("service scale shop_web=2 --override")
    assert (node.status().sync, releases(node)) == ("out-of-sync", ["1", "1"])
    stackd("sync --wait")
    assert (node.status().sync, releases(node)) == ("synced", ["1"])


@pytest.mark.commands("import repo")
def test_the_settings_that_an_import_writes_let_a_source_deploy_the_repository(stackd, node, tmp_path):
    repository = Repository(tmp_path / "shop")
    repository.commit({"compose.yaml": a_stack({"web": a_service("1")}), "compose.prod.yaml": a_stack({"web": a_service("2")})})
    stackd(f"import repo {repository.path} -f compose.yaml -f compose.prod.yaml")
    repository.commit({})
    stackd(f"source add shop --git {repository.path} --ref main")
    stackd("sync --wait")
    assert releases(node) == ["2"]
