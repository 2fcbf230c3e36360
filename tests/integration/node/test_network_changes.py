"""The hint for changing a network works on a real node, and a fixed address answers while its successor can't start."""

from __future__ import annotations

import pytest

from tests.integration.node.conftest import IMAGE
from tests.support.stack_files.repositories import APP

pytestmark = pytest.mark.long

SLEEPER = APP.replace("sample", IMAGE)


@pytest.mark.parametrize("driver", ["overlay", "bridge"])
def test_both_ways_in_the_hint_for_changing_a_network_work(docker_node, driver):
    node = docker_node
    dialect = "compose" if driver == "bridge" else "swarm"

    def apply(settings, prefix="10.77.0", user=0):
        file = node.home / "lan.yaml"
        file.write_text(f"""\
x-stackd: {{dialect: {dialect}}}
services:
  dns: {{{SLEEPER}, user: '{user}', networks: {{back: {{ipv4_address: {prefix}.53}}}}}}
networks: {{back: {{driver: {driver}, ipam: {{config: [{{subnet: {prefix}.0/24}}]}}, {settings}}}}}
""")
        done = node.cli("apply", "-f", file, seconds=240)
        return done.code, " ".join(done.err.split())

    def has_address(address):
        return f"{address}\n" in node.cli("exec", "lan_dns", "cat", "/proc/net/fib_trie").out

    def running():
        return [task.id for task in node.tasks("lan_dns") if task.state == "running"]

    assert apply("")[0] == 0
    tasks = running()
    assert "a new `name:` and another subnet, with fixed addresses to match" in apply("internal: true")[1]
    assert "run `stackd stop lan`, deploy, and run `stackd start lan`" in apply("internal: true, name: inner")[1]
    assert running() == tasks

    assert node.cli("stop", "lan", seconds=240).code == 0
    code, said = apply("internal: true, name: inner")
    assert (code, "stackd start" in said) == (5, True)  # as for any deployment of a stopped stack
    assert node.cli("start", "lan", seconds=240).code == 0
    assert has_address("10.77.0.53")

    assert apply("name: outer", "10.78.0")[0] == 0
    assert has_address("10.78.0.53")

    assert apply("name: outer", "10.78.0", user=1)[0] == 0
    assert has_address("10.78.0.53")
    tasks = running()
    assert apply("name: outer", "10.78.0", user="no-such-user")[0] == 6
    assert running() == tasks
