"""Assets are found when the leader's host dies during a rolling update, as long as a task of their version survives."""

import json
import subprocess
import time
from collections import Counter

import pytest

from tests.integration.cluster.ingress_support import deploy, run_cli
from tests.support.hosts.cluster import cluster_of

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "haproxy"), pytest.mark.timeout(600)]

SERVER = """
import os, signal, sys
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200 if self.path == f"/{sys.argv[1]}.js" else 404)
        self.end_headers()
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""


def stack(version):
    return f"""
x-stackd: {{executor: process}}
services:
  web:
    image: host
    command: [/usr/bin/python3, -c, {json.dumps(SERVER)}, {version}]
    x-stackd: {{route: {{host: shop.test, port: 8000, tls: off}}}}
    deploy: {{replicas: 3, update_config: {{order: start-first, monitor: 100ms, delay: 1h}}}}
"""


def status_of(node, path):
    curl = "curl", "-s", "--noproxy", "*", "-m", "20", "-o", "/dev/null", "-w", "%{http_code}", "-H", "Host: shop.test"
    command = [*node.host_of.enter, *curl, f"http://127.0.0.1{path}"]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def test_surviving_entry_nodes_find_the_assets_of_both_versions():
    with cluster_of(3) as cluster:
        cluster.form(3)
        first = cluster[0]
        for node in cluster.nodes:
            run_cli(first, "node", "update", "--entry", "on", node.name)
        deploy(first, stack("old"))
        (first.home / "shop.yaml").write_text(stack("new"))
        run_cli(first, "apply", "-f", str(first.home / "shop.yaml"), "--detach")
        cluster.eventually(
            lambda: sorted(task.current for task in first.running_tasks()) == [False, False, True], "one replica is updated"
        )
        tasks = first.running_tasks()
        assert len({task.node for task in tasks}) == 3

        asked_first = min((task for task in tasks if not task.current), key=lambda task: task.id)
        victim = cluster.named(asked_first.node)
        while (leader := cluster.leader()) is not victim:
            leader.kill()
            cluster.leader()
            leader.start()
            cluster.until_ready(3)
        survivors = [node for node in cluster.nodes if node is not victim]
        requests = [(node, path) for node in survivors for path in ("/old.js", "/new.js") for _ in range(3)]
        assert {status_of(*request) for request in requests} == {"200"}

        cluster.network.disconnect(victim.host_of)
        victim.kill()
        died_at = time.monotonic()
        answers = Counter()

        def is_noticed():
            answers.update((path, status_of(node, path)) for node, path in requests)
            return survivors[0].nodes()[victim.name].state == "down"

        cluster.eventually(is_noticed, "the node counts as down", 120)
        print(f"{dict(answers)} in {time.monotonic() - died_at:.0f} s")
        assert {status for _, status in answers} == {"200"}
