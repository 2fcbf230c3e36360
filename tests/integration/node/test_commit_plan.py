"""A commit is planned, merged and approved with the commands that users type."""

from __future__ import annotations

import json

import pytest

from tests.support.builders.sources import Repository
from tests.support.builders.stack_files import web
from tests.support.hosts.node import RunningNode, free_port

pytestmark = pytest.mark.needs("root", "net", "git")


@pytest.mark.parametrize("idle_node", ["process"], indirect=True)
def test_plan_is_the_same_for_a_git_branch_a_local_checkout_and_a_commit_awaiting_approval(idle_node: RunningNode) -> None:
    node, port, repository = idle_node, free_port(), Repository(idle_node.home / "infra")
    node.follows = ("--git", str(repository.path), "--ref", "main", "--interval", "1h")
    idle = "services: {web: {image: none, command: [sleep, '9'], volumes: ['./etc:/srv:ro'], deploy: {replicas: 0}}}"
    files = {"hello.yaml": web(port, "first"), "old.yaml": idle, "idle.yaml": idle, "etc/a.conf": "port 80\n"}
    repository.commit({**files, ".stackd.yaml": "{}"})
    node.start().converged("hello_web")
    repository.git("checkout", "-qb", "change")
    commit = repository.commit({"old.yaml": None, "etc/a.conf": "port 81\n", ".stackd.yaml": "approval: manual"})

    branch = node.cli("plan", "--source", "main", "--ref", "change", "--exit-code", "--show-values")
    assert branch.code == 2, branch.err
    assert "- remove stack old" in branch.out
    assert "+port 81" in branch.out
    digest = json.loads(node.cli("plan", "-f", str(repository.path), "-o", "json").out)["digest"]
    assert f"Plan {digest}:" in branch.out

    repository.git("branch", "-f", "main")
    node.cli("sync")
    assert f"Plan {digest}:" in node.cli("diff", commit).out
    assert node.cli("approve", "--plan", "0" * 12).code == 3
    done = node.cli("approve", "--plan", digest)
    assert done.code == 0, done.err
    assert node.status().sources[0].label == commit
    assert "remedy: have three managers" in node.cli("plan", "--without", "any").out
    assert "quorum: 0 of 1 managers" in node.cli("plan", "--without", node.cli("node", "ls", "-o", "name").out.strip()).out
