"""The history of real tasks and a real proxy outlives the daemon, the leader and the service."""

import json

import pytest

from stackd.api.control.usage_history import USAGE_HISTORY, UsageHistoryRequest
from tests.integration.cluster.ingress_support import run_cli
from tests.support.hosts.cluster import cluster_of

pytestmark = [pytest.mark.needs("root", "net", "haproxy"), pytest.mark.timeout(400)]

SPIKE_BYTES = 80_000_000
SERVER = f"""
import http.server, os, socketserver, time
class Handler(http.server.BaseHTTPRequestHandler):
    def do_POST(self):
        global held
        if self.path == "/crash":
            os._exit(1)
        held = b"x" * {SPIKE_BYTES} if self.path == "/grow" else b""
        time.sleep(1.1 if self.path == "/slow" else 0)
        self.send_response(418 if self.path == "/last" else 200)
        self.end_headers()
socketserver.TCPServer(("", 8000), Handler).serve_forever()
"""


def deploy(node, entry):
    web = {
        "image": "host",
        "command": ["/usr/bin/python3", "-c", SERVER],
        "stop_grace_period": "0s",
        "x-stackd": {"route": {"host": "shop.test", "port": 8000, "tls": "off"}},
        "deploy": {"placement": {"constraints": [f"node.hostname=={entry.name}"]}, "update_config": {"monitor": "1ns"}},
    }
    file = node.home / "shop.yaml"
    file.write_text(json.dumps({"name": "shop", "x-stackd": {"executor": "process"}, "services": {"web": web}}))
    run_cli(node, "node", "update", "--entry", "on", entry.name)
    run_cli(node, "apply", "-f", str(file), "--timeout", "45s")
    node.eventually(lambda: post(entry, "/") == "200", "the route answers")


def post(entry, path):
    curl = f"curl -s -m 20 -o /dev/null -w '%{{http_code}}' -X POST -H 'Host: shop.test' http://{entry.host_of.address}{path}"
    return entry.host_of.run("sh", "-c", f"{curl} || true")


def cause_trouble(node, entry):
    """Cause a short peak of memory, a slow request, and a crash with its 502."""
    assert post(entry, "/grow") == "200"
    run_cli(node, "stats")  # the history takes every measurement, so this saves waiting for the next
    assert [post(entry, path) for path in ("/slow", "/crash")] == ["200", "502"]
    node.eventually(lambda: post(entry, "/last") == "418", "the next task answers")

    def has_last_request():
        with node.client() as client:
            routes = client.call(USAGE_HISTORY, UsageHistoryRequest(since=0)).routes
        return any(route.summary.client_errors for route in routes)

    node.eventually(has_last_request, "the proxy's counts are recorded")


def history(node, *names):
    return json.loads(run_cli(node, "stats", "--since", "1h", "-o", "json", *names))


def assert_trouble_is_known(node):
    found = history(node, "shop_web")
    (service,), (route,) = found["services"], found["routes"]
    assert (service["stack"], service["summary"]["restarts"]) == ("shop", 1)
    assert service["summary"]["task_memory_peak_bytes"] > SPIKE_BYTES
    assert service["summary"]["task_cpu_peak_percent"] > 0
    assert (route["route"], route["stack"]) == ("shop.test", "shop")
    assert route["summary"]["errors"] >= 1
    assert route["summary"]["slow"] >= 1


def test_history_outlives_the_daemon_and_the_service():
    with cluster_of(1) as cluster:
        cluster.form(1)
        (node,) = cluster.nodes
        deploy(node, node)
        cause_trouble(node, node)
        run_cli(node, "stack", "rm", "--yes", "shop")
        node.stop()
        node.start()
        node.eventually(lambda: not node.waiting_for, "the node has a session")

        assert_trouble_is_known(node)
        everything = history(node)
        assert ({disk["node"] for disk in everything["disks"]}, everything["missing"]) == ({node.name}, [])
        explained = run_cli(node, "why", "shop_web", "--at", "1m")
        for words in ("Release 1 of shop", "shop_web restarted 1 time", "got a 5xx", "POST shop.test/crash", "task.failed"):
            assert words in explained


@pytest.mark.long
def test_history_outlives_the_leader_and_names_it_as_missing():
    with cluster_of(3) as cluster:
        cluster.form(3)
        leader = cluster.leader()
        entry, other = (node for node in cluster.nodes if node is not leader)
        deploy(leader, entry)
        cause_trouble(leader, entry)
        leader.power_off()
        cluster.leader([entry, other])

        def lacks_only_the_leader():
            answer = other.cli("stats", "--since", "1h", "-o", "json")
            return answer.code == 0 and [one["node"] for one in json.loads(answer.out)["missing"]] == [leader.name]

        cluster.eventually(lacks_only_the_leader, "the others have new sessions")
        assert_trouble_is_known(other)
        assert json.loads(run_cli(other, "stats", "-o", "json"))["items"][0]["restarts"] == 1
