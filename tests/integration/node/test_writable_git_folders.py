"""A writable directory from git follows its commits on a real node, and keeps what the program has written."""

from __future__ import annotations

import pytest

from tests.integration.node.conftest import IMAGE
from tests.integration.node.test_compose_repositories import run, running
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
