"""Upgrade of a node whose stored state crashes release e7d1e62 at every start."""

from __future__ import annotations

import pytest

from tests.released.releases import Release
from tests.support.hosts.node import STACKD, running_node

pytestmark = [pytest.mark.needs("root", "net", "git"), pytest.mark.parametrize("release", ["e7d1e62"], indirect=True)]


def stack(host, port):
    return f"""
services:
  web:
    image: busybox
    command: [sleep, "1000"]
    deploy:
      update_config: {{monitor: 100ms}}
      labels: {{caddy: {host}, caddy.reverse_proxy: "{{{{upstreams {port}}}}}"}}
"""


def test_node_that_stored_an_oversized_number_starts_and_can_be_repaired(release: Release) -> None:
    with running_node("process", started=False) as node:
        node.program = release.program
        node.write("good.yaml", stack("good.test", 80))
        node.start()
        node.converged("good_web")
        before = [task.pid for task in node.tasks("good_web")]
        node.write("bad.yaml", stack("bad.test", "8" * 4301))  # more digits than int() accepts
        assert node.ended() != 0

        node.program = STACKD
        node.start()
        node.eventually(lambda: "bad_web" in node.services(), "the stored stack is listed")
        node.eventually(lambda: "bad" in node.cli("status").out, "status names the stack")

        node.change("bad_web", lambda: node.write("bad.yaml", stack("bad.test", 80)))
        node.converged("good_web", "bad_web")
        assert [task.pid for task in node.tasks("good_web")] == before
