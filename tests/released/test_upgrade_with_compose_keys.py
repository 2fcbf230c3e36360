"""Upgrade of a node whose stack files have Compose keys that the earlier release ignored."""

from __future__ import annotations

import pytest

from tests.released.releases import Release
from tests.support.hosts.node import STACKD, running_node

pytestmark = [pytest.mark.needs("root", "net", "git"), pytest.mark.parametrize("release", ["e7d1e62"], indirect=True)]

APP = "image: busybox, command: [sleep, '1000'], stop_grace_period: 1s, deploy: {update_config: {monitor: 100ms}}"


def stack(confirm=""):
    return f"""
services:
  vpn: {{{APP}, container_name: gateway, expose: [80]}}
  fetcher: {{{APP}, network_mode: "service:vpn"}}
  open: {{{APP}, network_mode: host, x-stackd: {{{confirm}}}}}
"""


def test_upgrade_replaces_no_task_and_finds_no_new_stack_and_host_access_waits_for_confirmation(release: Release) -> None:
    names = ("home_vpn", "home_fetcher", "home_open")
    with running_node("process", started=False) as node:
        node.program = release.program
        node.write("home.yaml", stack())
        node.write("apps/wiki.compose.yaml", f"services: {{app: {{{APP}}}}}\n")
        node.start().converged(*names)
        before = [task.id for name in names for task in node.tasks(name)]
        node.stop()

        node.program = STACKD
        node.start()
        node.eventually(lambda: "home_open runs without network_mode: host" in node.cli("status").out, "status names the key")
        assert node.cli("sync").code == 0
        assert "apps/wiki.compose.yaml: counts as a stack only if" in node.cli("status").out
        assert (set(node.services()), [task.id for name in names for task in node.tasks(name)]) == (set(names), before)

        node.change("home_open", lambda: node.write("home.yaml", stack("confirm: [network_mode]")))
        node.converged(*names)
        assert [task.id in before for name in names for task in node.tasks(name)] == [True, True, False]
