"""After the leader has died, a user who is limited to one stack explains its trouble, and sees nothing of another stack."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest

from tests.integration.cluster.ingress_support import run_cli
from tests.support.hosts.cluster import Cluster, ClusterNode, cluster_of

pytestmark = [pytest.mark.needs("root", "net", "haproxy"), pytest.mark.long, pytest.mark.timeout(600)]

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


@pytest.fixture(scope="module")
def last_night(tmp_path_factory: pytest.TempPathFactory) -> Iterator[LastNight]:
    with cluster_of(3) as cluster:
        cluster.form(3)
        leader = cluster.leader()
        entry, other = (node for node in cluster.nodes if node is not leader)
        context = tmp_path_factory.mktemp("ann") / "ann.json"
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


def test_limited_user_finds_the_slow_request_and_the_502(last_night: LastNight) -> None:
    slow, missing = last_night.requests("--slower", "1200ms")[-2:]
    assert (slow["path"], slow["status"], slow["task"], slow["release"]) == ("/slow", 200, "shop_web.1", 1)
    assert slow["client"].endswith(".0/24")
    assert f"entry node {last_night.dead.name} are missing" in missing["warning"]

    failed = last_night.requests("web", "--status", "502", "--since", "1h")[0]
    assert (failed["path"], failed["task"], failed["node"]) == ("/drop", "shop_web.1", last_night.entry.name)
    assert failed["reason"] == "the task closed the connection without a valid answer"


def test_limited_user_finds_the_memory_spike_and_why_names_all_three(last_night: LastNight) -> None:
    (service,) = json.loads(last_night.ann("stats", "--since", "1h", "-o", "json"))["services"]
    assert service["service"] == "shop_web"
    assert service["summary"]["task_memory_peak_bytes"] > SPIKE_BYTES

    moment = json.loads(last_night.ann("why", "shop_web", "--at", "1m", "-o", "json"))
    assert "/drop" in [request["path"] for request in moment["failed_requests"]["items"]]
    assert "/slow" in [request["path"] for request in moment["slow_requests"]["items"]]
    assert moment["services"][0]["summary"]["task_memory_peak_bytes"] > SPIKE_BYTES


@pytest.mark.parametrize("command", ["logs --requests", "stats --since 1h", "why --at 1m"])
def test_limited_user_sees_nothing_of_the_other_stack(last_night: LastNight, command: str) -> None:
    own, foreign = (["shop"], ["blog"]) if command.startswith("why") else ([], [])
    assert "blog" in run_cli(last_night.other, *command.split(), *foreign, "-o", "json"), "an admin does"
    for output in ("table", "json"):
        shown = last_night.ann(*command.split(), *own, "-o", output)
        assert [word for word in ("shop", "blog", "secret") if word in shown] == ["shop"]
    for name in ("blog", "blog_web"):
        refused = last_night.other.cli(*command.split(), name, "--context", str(last_night.context))
        assert (refused.code != 0, refused.out) == (True, "")


def test_request_that_the_dead_leaders_proxy_served_is_found_once_its_daemon_is_back(last_night: LastNight) -> None:
    dead = last_night.dead
    assert post(last_night.other, dead, "shop", "/drop") == "502"
    dead.start()
    try:
        last_night.cluster.eventually(
            lambda: dead.name in [request.get("node") for request in last_night.requests("--status", "502")], "it is found"
        )
    finally:
        dead.kill()  # as the other tests expect it
