"""The manual's keepalived configuration, on two entry nodes."""

from __future__ import annotations

import re
import subprocess
from contextlib import ExitStack
from pathlib import Path

import pytest

import stackd
from tests.support.hosts.cluster import cluster_of

pytestmark = [pytest.mark.needs("root", "net", "haproxy", "keepalived"), pytest.mark.long]

PAGE = Path(stackd.__file__).parents[1] / "docs/guides/ingress-and-https.md"
STACK = """
services:
  web:
    image: app
    deploy: {replicas: 0}
    x-stackd: {route: [{host: old.test, tls: off, redirect: "https://new.test"}]}
"""


def test_floating_address_follows_the_proxy_and_the_host_but_not_the_daemon(tmp_path) -> None:
    with cluster_of(3) as cluster, ExitStack() as started:
        cluster.form(1)
        manager, *entries = cluster.nodes
        address = manager.host_of.address.rpartition(".")[0] + ".100"
        config = re.search(r"# /etc/keepalived/[^`]+", PAGE.read_text())[0]
        (tmp_path / "keepalived.conf").write_text(config.replace("192.0.2.100", address))
        (tmp_path / "shop.yaml").write_text(STACK)
        assert manager.cli("apply", "-f", str(tmp_path / "shop.yaml"), "--detach").code == 0

        def set_entry(node, value):
            assert manager.cli("node", "update", "--entry", value, node.name).code == 0

        def is_served(at=address):
            curl = "curl", "-si", "--noproxy", "*", "--max-time", "1", "-H", "Host: old.test", f"http://{at}/"
            return b"new.test" in subprocess.run([*manager.host_of.enter, *curl], capture_output=True, check=False).stdout

        def holders():
            return [node for node in entries if address in node.host_of.run("ip", "address")]

        for node in entries:
            set_entry(node, "on")
            files = f"--use-file={tmp_path}/keepalived.conf", f"--pid={node.home}/k.pid", f"--vrrp_pid={node.home}/v.pid"
            process = subprocess.Popen([*node.host_of.enter, "keepalived", "--vrrp", "--dont-fork", "--log-console", *files])
            started.callback(started.enter_context(process).terminate)
        cluster.eventually(lambda: len(holders()) == 1 and is_served(), "one node has the address")
        first, second = sorted(entries, key=lambda node: node not in holders())

        first.kill()
        cluster.eventually(lambda: manager.nodes()[first.name].state == "down", "the node is down")
        assert (holders(), is_served()) == ([first], True)
        first.start()
        cluster.until_ready(1)

        set_entry(first, "off")
        cluster.eventually(lambda: holders() == [second] and is_served(), "the address leaves a node without a proxy")
        set_entry(first, "on")
        cluster.network.disconnect(second.host_of)
        cluster.eventually(lambda: first in holders() and is_served(), "the address leaves a dead host")
        cluster.network.reconnect(second.host_of)
