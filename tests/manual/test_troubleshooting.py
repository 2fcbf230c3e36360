"""Each symptom is provoked, and the page's commands must show its cause."""

import json
import re

import pytest

from tests.manual.machines import deploy_shop, operator_of, task_ids, type_until, web_stack
from tests.manual.pages import ROOT, Page
from tests.manual.reader import IDLE
from tests.support.builders.sources import Repository

PAGE = Page("operations/troubleshooting.md")
PAUSES = {"update_config": {"monitor": "100ms", "failure_action": "pause"}}
"""Keeps a failed release, so that its symptom stays."""


@pytest.mark.needs("git")
@PAGE.followed()
def test_the_commands_show_the_cause_of_each_symptom(tmp_path):
    def apply(stack, options="--detach"):
        user.type(f"stackd apply --yes -f {user.write('shop.yaml', stack)} {options}")

    with operator_of(tmp_path) as user:
        deploy_shop(user)
        apply(web_stack(deploy={"placement": {"constraints": ["node.labels.gpu == yes"]}, **PAUSES}))
        type_until(user, PAGE["Troubleshooting"].command(1), "schedule.constraints")
        assert "schedule.constraints" in user.follow(PAGE["Troubleshooting"], 1).splitlines()[0]
        user.type(re.search(r"`(stackd node update.*?)`", user.follow(PAGE["Troubleshooting"]))[1])
        user.manager.converged("shop_web")

        apply(web_stack(command=["sh", "-c", "echo no such table; exit 3"], deploy=PAUSES))
        type_until(user, PAGE["A task keeps restarting"].command(0), "task: non-zero exit (3)")
        assert "no such table" in user.follow(PAGE["A task keeps restarting"], 1)
        assert "--source" not in user.type("stackd rollback", code=3)
        assert "Rollback of shop to release" in user.type(PAGE.quoted("stackd rollback"))
        assert task_ids(user)

        apply(web_stack(image="localhost:5000/typo:1", deploy=PAUSES))
        type_until(user, PAGE["A task has a node but doesn't start"].command(), "refused")

        for volume, options in (("data", ""), ("renamed", "--abandon-volume shop_data")):
            stack = web_stack() | {"volumes": {volume: {}}}
            writer = {"volumes": [f"{volume}:/data"], "command": ["sh", "-c", f"touch /data/rows; {IDLE}"]}
            stack["services"]["db"] = stack["services"]["web"] | writer
            apply(stack, options)
        assert re.search("shop_data .*orphaned", user.follow(PAGE["A service has lost its data"]))

        assert re.search(r"db\s+Address: 10\.", user.follow(PAGE["Services can't reach each other"]))
        assert "in sync" in user.follow(PAGE["Services can't reach each other", 1])

        repository = Repository(tmp_path / "ops")
        repository.commit({"blog.yaml": json.dumps(web_stack())})
        user.type(f"stackd source add shop --git {repository.path}")
        commit = repository.commit({"blog.yaml": json.dumps(web_stack(deploy={"replcas": 2}))})
        assert "blog.yaml:1" in user.follow(PAGE["A commit isn't deployed"], 0, code=1)
        assert str(repository.path) in user.follow(PAGE["A commit isn't deployed"], 1)
        assert commit[:7] in user.follow(PAGE["A commit isn't deployed"], 2)
        assert "replcas" in user.type(f"cd ops; {PAGE.quoted('stackd validate')}", code=1)

    codes = set(re.findall(r"^\| (`\w+\.[\w.]+`)", PAGE.text, re.MULTILINE))
    assert codes <= set(re.findall(r"`[\w.]+`", (ROOT / "stackd/cli/errors.md").read_text()))
