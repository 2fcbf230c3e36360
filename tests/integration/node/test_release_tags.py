"""A real daemon follows the release tags of a real repository."""

import re
import shlex

import pytest

from tests.support.builders.sources import Repository
from tests.support.builders.stack_files import workers
from tests.support.hosts.node import running_node

pytestmark = [pytest.mark.needs("git", "root", "net"), pytest.mark.timeout(300)]


class Project:
    """A repository whose releases differ in their number of replicas, and a node that runs v1.0.0 with one."""

    def __init__(self, node):
        self.node = node
        self.repository = Repository(node.home / "infra")
        self.git = self.repository.git
        self.release("v1.0.0", 1)
        node.follows = ("--git", str(self.repository.path), "--ref", "tags:v*", "--interval", "1h")
        node.start().converged("work_job")
        self.source = node.status().sources[0].name

    def release(self, tag, replicas):
        commit = self.repository.commit({"work.yaml": workers(replicas=replicas)})
        self.git("tag", "-am", "release", tag)
        return commit

    def run(self, command, code=0):
        done = self.node.cli(*shlex.split(command))
        assert done.code == code, done.out + done.err
        return done.out + done.err

    def replicas(self, service="work_job"):
        self.node.converged(service)
        return len(self.node.tasks(service))


@pytest.fixture
def project():
    with running_node("process", started=False) as node:
        yield Project(node)


def test_a_deleted_tag_stays_deployed_over_a_restart_until_the_user_goes_down(project):
    commit = project.release("v1.1.0", 2)
    project.run(f"sync {project.source} --wait --commit {commit}")
    assert project.run("status").count("(v1.1.0)") == 2
    project.node.kill()
    project.git("tag", "-d", "v1.1.0")
    project.node.start()
    refusal = project.run("sync", code=1)
    assert "source.ref.downgrade" in refusal
    assert project.replicas() == 2
    project.run(re.search("`stackd (.*?)`", refusal)[1])
    assert project.replicas() == 1
    assert re.findall(r"\((v.*?)\)", project.run("history")) == ["v1.0.0", "v1.1.0", "v1.0.0"]


@pytest.mark.long
def test_a_tag_waits_for_its_approval_and_may_be_deleted_meanwhile(project):
    project.run(f"source update {project.source} --approval manual")
    project.release("v9.0.0", 3)
    project.run("sync --wait", code=3)
    assert "waiting" in project.run("history v9.0.0")
    project.git("tag", "-d", "v9.0.0")
    project.run("sync --wait")
    assert project.replicas() == 1
    project.release("v1.1.0", 2)
    project.run("sync --wait", code=3)
    project.run(f"approve {project.source} --yes")
    assert project.replicas() == 2


@pytest.mark.long
def test_a_rollback_to_a_tag_outlasts_a_new_range_and_the_deletion_of_the_bad_tag(project):
    project.release("v1.1.0", 2)
    project.run("sync --wait")
    project.run("rollback v1.0.0 --yes")
    project.run(f"source update {project.source} --ref tags:v1.*")
    assert project.replicas() == 1
    project.git("tag", "-d", "v1.1.0")
    project.run("sync --wait")
    project.release("v1.0.1", 3)
    project.run("sync --wait")
    assert project.replicas() == 3
    project.run("rollback work --to v1.0.0 --yes")
    assert project.replicas() == 1


@pytest.mark.long
def test_a_rollback_over_two_tags_outlasts_the_deletion_of_one_and_a_restart_until_a_retry(project):
    for replicas, tag in enumerate(("v1.1.0", "v1.2.0"), 2):
        project.release(tag, replicas)
        project.run("sync --wait")
    project.release("v1.3.0-2", 4)
    assert "pre-release" in project.run("sync --wait")
    project.git("tag", "-d", "v1.2.0")
    project.run("sync", code=1)
    project.run("rollback v1.0.0 --yes")
    project.node.kill()
    project.node.start()
    assert "before the rollback" in project.run("sync")
    assert "before the rollback" in project.run(f"plan --source {project.source}")
    assert project.replicas() == 1
    project.run("sync --retry")
    assert project.replicas() == 2
    assert "protect these tags" in project.run(f"source update {project.source} --ref tags:v1.*")


@pytest.mark.long
def test_a_second_tag_renames_a_release_and_an_unreleased_commit_is_only_planned(project):
    project.git("tag", "v1.0.1")
    project.run("sync")
    assert "(v1.0.1)" in project.run("history work")
    project.git("tag", "-d", "v1.0.1")
    commit = project.release("v2.0.0-rc.1", 2)
    assert "push the tag" in project.run(f"sync {project.source} --wait --commit {commit}", code=1)
    assert "(v1.0.0)" in project.run("history work")
    for ref in ("main", "v2.0.0-rc.1"):
        assert "1 -> 2" in project.run(f"plan --source {project.source} --ref {ref}")
    project.git("tag", "-d", "v1.0.0")
    assert "source.ref.untagged" in project.run("sync --wait", code=1)
    assert project.replicas() == 1


@pytest.mark.long
def test_a_promoted_release_keeps_its_tag(project):
    project.run(f"source add live --git {project.repository.path} --suffix -live --after {project.source}")
    commit = project.release("v1.1.0", 2)
    project.run(f"sync live --wait --commit {commit}")
    assert project.replicas("work-live_job") == 2
    assert "(v1.1.0)" in project.run("history --source live")
    project.git("tag", "-d", "v1.1.0")
    assert "downgrade" in project.run(f"sync {project.source}", code=1)
    project.run("sync live")
    assert project.replicas("work-live_job") == 2
