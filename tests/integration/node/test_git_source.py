"""A node with a git source turns commits into running tasks."""

from __future__ import annotations

import json

import pytest

from tests.support.builders.sources import Repository
from tests.support.builders.stack_files import web
from tests.support.hosts.node import RunningNode, free_port, http
from tests.support.servers.recording_http import recording_server

pytestmark = [pytest.mark.quick, pytest.mark.needs("git")]


def test_git_source_deploys_valid_commits_and_ignores_invalid_ones(idle_node: RunningNode) -> None:
    node, port = idle_node, free_port()
    node.follows = ("--git", str(node.home / "infra"), "--path", "stacks", "--interval", "1h")  # polls only on `stackd sync`
    repository = Repository(node.home / "infra")
    first = repository.commit({"stacks/hello.yaml": web(port, "first")})
    node.start().converged("hello_web")
    node.eventually(lambda: http(port) == "first", "the first commit answers")
    assert node.status().sources[0].label == first

    second = repository.commit({"stacks/hello.yaml": web(port, "second")})
    done = node.cli("sync")
    assert done.code == 0, done.err
    node.eventually(lambda: http(port) == "second", "the second commit answers")
    node.converged("hello_web")
    before = node.tasks("hello_web")

    repository.commit({"stacks/hello.yaml": web(port, "third").replace("ports:", "prots:")})
    done = node.cli("sync")
    assert done.code == 1
    assert "hello.yaml:23:5" in done.err
    assert 'did you mean "ports"?' in done.err
    status = node.status()
    assert (status.sync, status.sources[0].label) == ("error", second)
    assert node.tasks("hello_web") == before

    relative = web(port, "fourth") + "    volumes:\n      - ./app.conf:/app.conf\n"
    repository.commit({"stacks/hello.yaml": relative})
    done = node.cli("sync")
    assert done.code == 1
    assert '"./app.conf" not found in the commit' in done.err
    assert node.tasks("hello_web") == before
    assert node.eventually(lambda: http(port), "the service responds") == "second"

    repository.commit({"stacks/hello.yaml": web(port, "fifth")})
    assert node.cli("sync").code == 0
    node.eventually(lambda: http(port) == "fifth", "the repaired commit answers")


def test_git_source_mounts_repository_files_and_rolls_out_changes_to_them(idle_node: RunningNode) -> None:
    node = idle_node
    node.follows = ("--git", str(node.home / "infra"), "--interval", "1h")
    repository = Repository(node.home / "infra")
    show = "cat /m/site/index.html /m/motd; echo x > /m/site/index.html || echo read-only; exec sleep 10000"
    stack = {
        "x-stackd": {"executor": "auto"},
        "services": {
            "web": {
                "image": "python:3-alpine",
                "command": ["sh", "-c", show],
                "volumes": ["./site:/m/site:ro", "../common/motd:/m/motd:ro"],
                "stop_grace_period": "1s",
            }
        },
    }

    def said(text: str) -> bool:
        return text in node.cli("service", "logs", "shop_web").out

    repository.commit({"shop/stack.yaml": json.dumps(stack), "shop/site/index.html": "one\n", "common/motd": "hello\n"})
    node.start().converged("shop_web")
    node.eventually(lambda: said("one") and said("hello") and said("read-only"), "the files are mounted")
    repository.commit({"shop/site/index.html": "two\n"})
    assert node.cli("sync").code == 0
    node.eventually(lambda: said("two"), "a task has the changed file")
    node.converged("shop_web")
    node.stop()
    node.start().converged("shop_web")
    assert len([task for task in node.tasks("shop_web") if task.state == "running"]) == 1


def test_commit_that_needs_approval_sends_a_notification_and_deploys_once_approved(idle_node: RunningNode) -> None:
    node, port = idle_node, free_port()
    node.follows = ("--git", str(node.home / "infra"), "--interval", "1h")
    repository = Repository(node.home / "infra")
    repository.commit({"hello.yaml": web(port, "first")})
    node.start().converged("hello_web")
    with recording_server() as listener:
        (node.home / "chat").write_text(f"{listener.address}/hook\n")
        assert node.cli("secret", "create", "chat", str(node.home / "chat")).code == 0
        settings = "{notify: [chat], stacks: {hello: {approval: manual}}}"
        repository.commit({".stackd.yaml": settings, "hello.yaml": web(port, "second")})
        assert node.cli("sync").code == 0
        node.eventually(lambda: bool(listener.requests), "the approval notification is sent")
    assert "changes to hello are waiting for approval" in listener.requests[0].body["text"]
    assert "~ update hello_web" in listener.requests[0].body["text"]
    assert node.eventually(lambda: http(port), "the service responds") == "first"
    done = node.cli("approve")
    assert done.code == 0, done.err
    node.eventually(lambda: http(port) == "second", "the approved commit answers")

    (node.home / "signers").write_text("ann@example.com ssh-ed25519 AAAAC3NzaC1lZDI1NTE5AAAA\n")
    done = node.cli("source", "update", "main", "--signers", str(node.home / "signers"))
    assert "is not signed by an allowed signer" in done.err
    assert node.cli("source", "update", "main", "--no-signers").code == 0
