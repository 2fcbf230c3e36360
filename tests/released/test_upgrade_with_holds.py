"""The histories, holds and approvals that the previous release has stored open whole, and the upgrade deploys nothing."""

import json

import pytest

from tests.released.life import run
from tests.support.builders.sources import Repository
from tests.support.hosts.node import STACKD, running_node

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "git")]

SOURCES = {"person": (), "revert": ("--on-failure", "revert"), "action": (), "gated": ("--approval", "manual")}
STACKS = (*SOURCES, "bystander")


def a_stack(version, *, needs="/", failure_action="pause"):
    web = {
        "image": "none",
        "command": ["sh", "-c", f"test -e {needs} && exec sleep 99{version}"],
        "stop_grace_period": "0s",
        "deploy": {"update_config": {"monitor": "2s", "failure_action": failure_action}},
        "x-stackd": {"executor": "process"},
    }
    return json.dumps({"services": {"web": web}})


def test_upgrade_keeps_what_is_held_and_a_retry_frees_it(release):
    with running_node("process", None, started=False) as node:

        def pids():
            return {stack: [task.pid for task in node.tasks(f"{stack}_web")] for stack in STACKS}

        def history():
            items = json.loads(run(node, "history", "-o", "json"))["items"]
            return [(item["id"], item["commit"], item["result"], item["approved_by"]) for item in items]

        def command_of(stack):
            with open(f"/proc/{pids()[stack][0]}/cmdline") as file:
                return file.read().split("\0")[1]

        node.program = release.program
        node.start()
        run(node, "cluster", "update", "--allow-add", "host")
        repositories = {name: Repository(node.home / name) for name in SOURCES}
        repositories["revert"].commit({"bystander.yaml": a_stack(1), ".stackd.yaml": "revert_group: all"})
        for name, options in SOURCES.items():
            repositories[name].commit({f"{name}.yaml": a_stack(1)})
            run(node, "source", "add", name, "--git", node.home / name, "--interval", "1h", *options)
        run(node, "approve", "gated", "--yes")
        run(node, "wait")

        repositories["person"].commit({"person.yaml": a_stack(2)})
        repositories["revert"].commit({"revert.yaml": a_stack(2, needs="/missing"), "bystander.yaml": a_stack(2)})
        repositories["action"].commit({"action.yaml": a_stack(2, needs="/missing", failure_action="rollback")})
        repositories["gated"].commit({"gated.yaml": a_stack(2)})
        assert [node.cli("sync", name, "--wait").code for name in SOURCES] == [0, 6, 6, 3]
        run(node, "rollback", "--source", "person", "--yes")
        node.eventually(lambda: "rolling" not in {result for _, _, result, _ in history()}, "all deployments have ended")
        before = pids(), history()
        node.stop()

        node.program = STACKD
        node.start()
        assert [node.cli("sync", name, "--wait").code for name in SOURCES] == [6, 6, 6, 3]
        assert (pids(), history()) == before
        for name in ("person", "revert", "action"):
            repositories[name].commit({"README.md": "text"})
            assert node.cli("sync", name, "--wait").code == 6
        assert pids() == before[0]

        assert node.cli("sync", "action", "--retry").code == 6
        assert pids()["action"] != before[0]["action"]
        run(node, "sync", "person", "--stack", "person", "--retry")
        run(node, "approve", "gated", "--yes")
        assert [stack for stack in STACKS if command_of(stack) == "992"] == ["person", "gated"]
        run(node, "sync", "revert", "--stack", "bystander", "--retry")
        assert command_of("bystander") == "992"
        assert pids()["revert"] == before[0]["revert"]
