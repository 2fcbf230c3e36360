"""Three nodes whose leader has died after two stacks had a slow request, a 502 and a memory spike."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any, NamedTuple

from tests.integration.cluster.ingress_support import run_cli
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of

SPIKE_BYTES = 80_000_000
SERVER = f"""
import http.server, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        global held
        held = b"x" * {SPIKE_BYTES} if self.path == "/grow" else b""
        time.sleep(1.2 if self.path.startswith("/slow") else 0)
        if self.path != "/drop":
            self.send_response(200)
            self.end_headers()
http.server.ThreadingHTTPServer(("", 8000), Handler).serve_forever()
"""


class LastNight(NamedTuple):
    """A cluster whose stacks `shop` and `blog` have each had a slow request, a 502 and a memory spike.

    `dead` was the leader and an entry node. `entry` runs the tasks. `context` is that of ann, a deployer of `shop` alone.
    """

    cluster: Cluster
    dead: ClusterNode
    entry: ClusterNode
    other: ClusterNode
    context: Path

    def ann(self, *command: str) -> str:
        return run_cli(self.other, *command, "--context", str(self.context))

    def requests(self, *options: str) -> list[dict[str, Any]]:
        return [json.loads(line) for line in self.ann("logs", "--requests", "-o", "json", *options).splitlines()]


def post(client: ClusterNode, entry: ClusterNode, stack: str, path: str) -> str:
    curl = f"curl -s -m 20 -o /dev/null -w '%{{http_code}}' -X POST -H 'Host: {stack}.test'"
    return client.host_of.run("sh", "-c", f"{curl} 'http://{entry.host_of.address}{path}' || true")


def deploy(leader: ClusterNode, stack: str, home: ClusterNode) -> None:
    web = {
        "image": "host",
        "command": ["/usr/bin/python3", "-c", SERVER],
        "stop_grace_period": "0s",
        "x-stackd": {"route": {"host": f"{stack}.test", "port": 8000, "tls": "off"}},
        "deploy": {"placement": {"constraints": [f"node.hostname=={home.name}"]}, "update_config": {"monitor": "100ms"}},
    }
    file = leader.home / f"{stack}.yaml"
    file.write_text(json.dumps({"name": stack, "x-stackd": {"executor": "process"}, "services": {"web": web}}))
    run_cli(leader, "apply", "-f", str(file))


def cause_trouble(leader: ClusterNode, entry: ClusterNode, client: ClusterNode, stack: str) -> None:
    for node in (leader, entry):
        leader.eventually(lambda node=node: post(client, node, stack, "/") == "200", "the route answers")
    assert post(client, entry, stack, "/grow") == "200"
    run_cli(leader, "stats")  # the history takes every measurement, so this saves waiting for the next
    assert [post(client, entry, stack, path) for path in ("/slow?token=secret", "/drop")] == ["200", "502"]


@contextmanager
def after_a_bad_night(home: Path) -> Iterator[LastNight]:
    with cluster_of(3) as cluster:
        cluster.form(3)
        leader = cluster.leader()
        entry, other = (node for node in cluster.nodes if node is not leader)
        context = home / "ann.json"
        run_cli(leader, "user", "add", "ann", "--role", "deployer", "--stacks", "shop", "--out", str(context))
        for node in (leader, entry):
            run_cli(leader, "node", "update", "--entry", "on", node.name)
        for stack in ("shop", "blog"):
            deploy(leader, stack, entry)
            cause_trouble(leader, entry, other, stack)
        leader.kill()
        cluster.leader([entry, other])

        def has_both_routes() -> bool:
            answer = other.cli("stats", "--since", "1h", "-o", "json")
            return answer.code == 0 and sum(route["summary"]["slow"] > 0 for route in json.loads(answer.out)["routes"]) == 2

        cluster.eventually(has_both_routes, "the new leader reads the entry node's history")
        yield LastNight(cluster, leader, entry, other, context)
