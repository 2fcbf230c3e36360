"""A writable directory from git follows its commits on a real node, and keeps what the program has written."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.integration.node.conftest import DOCKER, IMAGE, PROCESS
from tests.integration.node.running_services import run, running
from tests.support.builders.sources import Repository

pytestmark = pytest.mark.needs("git")


def compose(more="", at_stop=":"):
    return f"""\
x-stackd: {{executor: auto}}
services:
  app:
    image: {IMAGE}
    command: [sh, -c, 'trap "{at_stop}; exit" TERM; sleep 999 & wait']
    user: '1000'
    volumes: [./data:/data, "./www:/www:ro", "uploads:/www/uploads"]
    configs: [{{source: settings, target: /www/settings}}]
    {more}
volumes: {{uploads: {{}}}}
configs: {{settings: {{file: ./www/page}}}}
"""


def follow(node, text):
    """Start a node on a repository, and return a function that pushes a commit and waits for it."""
    repository = Repository(node.home / "repo")
    repository.commit({"shop/compose.yaml": text, "shop/www/page": "1", "shop/data/a": "1\n", "shop/data/sub/note": "1\n"})
    node.follows = ("--git", str(repository.path), "--interval", "1h")
    running(node.start(), "shop_app")

    def push(files):
        repository.commit(files)
        return node.cli("sync", "--wait", seconds=120)

    return push


def seen(node):
    return run(node, "shop_app", "cat /data/a /data/sub/note").split()


@pytest.mark.parametrize("idle_node", [PROCESS, pytest.param("docker", marks=[*DOCKER.marks, pytest.mark.long])], indirect=True)
def test_commits_arrive_conflicts_wait_and_a_rollback_restores_the_files(idle_node):
    node = idle_node
    push = follow(node, compose())
    run(node, "shop_app", "echo mine >> /data/sub/note")
    assert (push({"shop/data/a": "2\n"}).code, seen(node)) == (0, ["2", "1", "mine"])

    held = push({"shop/data/a": "3\n", "shop/data/sub/note": "3\n"})
    assert (held.code != 0, seen(node)) == (True, ["2", "1", "mine"])
    choice = 'x-stackd: {volumes: {prefer_git: ["/data/sub/note"]}}'
    assert "./data/sub/note" in held.err
    assert choice in held.err

    assert (push({"shop/compose.yaml": compose(choice)}).code, seen(node)) == (0, ["3", "3"])
    copies = Path(held.err.partition("the copy goes to ")[2].partition(")")[0])
    assert [path.read_text() for path in copies.glob("*/sub/note")] == ["1\nmine\n"]
    run(node, "shop_app", ": >> /data/sub/note")  # it still belongs to the user

    done = node.cli("rollback", "shop", "--yes", seconds=120)
    assert (done.code, seen(node)) == (0, ["2", "1", "mine"]), done.err


@pytest.mark.long
def test_file_that_the_program_writes_as_it_stops_stays_and_is_a_problem_until_git_is_preferred(idle_node):
    def problems():
        return [problem for problem in node.status().problems if problem.kind == "file-conflict"]

    node = idle_node
    push = follow(node, compose(at_stop="echo mine > /data/a"))
    assert "runs without git's version of ./data/a" in push({"shop/data/a": "2\n"}).err
    assert seen(node) == ["mine", "1"]
    (problem,) = problems()
    assert push({"shop/compose.yaml": compose(problem.next.split("`")[1])}).code == 0
    assert (seen(node), problems()) == (["2", "1"], [])


@pytest.mark.long
@pytest.mark.parametrize("idle_node", [PROCESS, DOCKER], indirect=True)
def test_inner_folder_is_shared_belongs_to_its_user_and_is_never_reached_through_a_link(idle_node):
    node = idle_node
    service = f"image: {IMAGE}, command: [sleep, '999'], stop_grace_period: 1s"
    text = f"""\
x-stackd: {{executor: auto}}
services:
  app: {{{service}, volumes: ['./data:/data']}}
  inner: {{{service}, user: '1000', volumes: ['./data/sub:/in']}}
"""
    push = follow(node, text)
    running(node, "shop_inner")
    run(node, "shop_inner", "echo mine >> /in/note")
    assert seen(node) == ["1", "1", "mine"]

    run(node, "shop_app", f"mv /data/sub /data/old; ln -s {node.home / 'repo'} /data/sub")
    assert push({"shop/compose.yaml": text.replace("'1000'", "'1001'")}).code != 0
