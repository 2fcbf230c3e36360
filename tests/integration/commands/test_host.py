"""The commands that start, examine, lock and stop the daemon of this host."""

import json
import os
import struct
import subprocess
from pathlib import Path

import pytest

from stackd import __version__
from stackd.base.time import DAY
from tests.integration.commands.stacks_support import releases, write_shop
from tests.support import wrong_clock
from tests.support.hosts.node import STACKD, alive

pytestmark = pytest.mark.needs("root", "net")


@pytest.mark.commands("up", "down")
def test_up_deploys_a_directory_and_down_ends_its_tasks_and_the_daemon(new_host):
    stackd, node = new_host, new_host.node
    sleeper = {"image": "none", "command": ["sleep", "999"], "environment": {"RELEASE": "1"}, "stop_signal": "SIGKILL"}
    Path("shop.yaml").write_text(json.dumps({"x-stackd": {"executor": "process"}, "services": {"web": sleeper}}))
    node.command = ("up", os.getcwd())
    node.start()
    node.eventually(lambda: releases(node) == ["1"], "the stack runs")
    (task,) = node.running_tasks("shop_web")
    stackd("down --yes")
    assert (alive(task.pid), node.ended()) == (False, 0)


@pytest.mark.commands("cluster unlock-key", "cluster unlock")
def test_a_locked_manager_works_again_with_its_key(new_host):
    stackd, node = new_host, new_host.node
    node.start().init()
    stackd("cluster update --autolock")
    key = stackd.json("cluster unlock-key")["key"]
    node.stop()
    node.start()
    assert "stackd cluster unlock" in stackd("node ls", code=3).err
    stackd("cluster unlock", stdin=key)
    node.eventually(lambda: node.nodes()["node1"].state == "ready", "the manager is ready")


@pytest.mark.commands("cluster ca recover")
def test_a_manager_whose_root_has_expired_is_recovered(new_host):
    stackd, node = new_host, new_host.node
    Path("offset").write_bytes(struct.pack("<q", -21 * 365 * DAY))
    node.environment = {"PYTHONPATH": next(iter(wrong_clock.__path__)), "WRONG_CLOCK": os.path.abspath("offset")}
    node.start()
    node.init()
    node.eventually(lambda: node.nodes()["node1"].state == "ready", "the manager is ready, 21 years ago")
    node.stop()

    node.environment = {}
    stackd("cluster ca recover")
    node.start()
    node.eventually(lambda: not node.waiting_for and node.nodes()["node1"].state == "ready", "the manager is ready")
    assert any("stackd cluster ca rotate" in problem.next for problem in node.status().problems)


@pytest.mark.commands("version", "explain", "completion")
def test_the_command_line_describes_itself_and_its_daemon(stackd, node):
    daemon = stackd.json("version --daemon")["daemon"]
    assert (daemon["version"], daemon["pid"]) == (__version__, node.pid)

    error = json.loads(stackd("service inspect nothing -o json", code=1).err)
    assert [entry["code"] for entry in stackd.items(f"explain {error['code']}")] == [error["code"]]

    write_shop(replicas=0)
    stackd("apply -f shop.yaml")
    press_tab = 'COMP_WORDS=(stackd logs shop_); COMP_CWORD=2; _stackd_completion stackd; echo "${COMPREPLY[@]}"'
    environment = stackd.environment | {"PATH": f"{Path(STACKD[0]).parent}:{os.environ['PATH']}"}
    script = f"{stackd('completion bash').out}\n{press_tab}"
    assert subprocess.check_output(["bash", "-c", script], env=environment, text=True) == "shop_web\n"
