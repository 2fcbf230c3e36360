"""A real program that loads for longer than its first deployment takes, and then answers 500, is not promoted."""

import json

import pytest

from tests.integration.cluster.ingress_support import run_cli
from tests.support.builders.sources import Repository
from tests.support.hosts.cluster import cluster_of
from tests.support.images.archives import an_archive
from tests.support.images.rootfs import python_archive

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "haproxy", "git"), pytest.mark.timeout(600)]

SERVER = """
import time
from http.server import BaseHTTPRequestHandler, HTTPServer
class Handler(BaseHTTPRequestHandler):
    status = 500
    def do_GET(self):
        if self.path == "/repair":
            Handler.status = 200
        self.send_response(Handler.status)
        self.end_headers()
time.sleep(4)
HTTPServer(("", 8000), Handler).serve_forever()
"""
CAUSE = "shop-staging_web answers GET /up with status 500"


def files():
    web = {
        "image": "python:3-alpine",
        "command": ["python3", "-c", SERVER],
        "stop_grace_period": "0s",
        "deploy": {"update_config": {"monitor": "100ms"}},
        "x-stackd": {"ready": {"path": "/up", "port": 8000}},
    }
    wrong_port = web | {"x-stackd": {"ready": {"path": "/up", "port": 9}}}
    route = {"host": "staging.test", "port": 8000, "tls": "off"}
    documents = {
        ".stackd.yaml": {"environments": {"staging": {}, "live": {}}},
        "shop/stack.yaml": {"x-stackd": {"executor": "auto"}, "services": {"web": web, "other": wrong_port}},
        "shop/stack.staging.yaml": {"services": {"web": {"x-stackd": {"route": [route]}}}},
    }
    return {name: json.dumps(document) for name, document in documents.items()}


def test_both_commands_name_the_answer_and_a_pass_promotes(tmp_path):
    repository = Repository(tmp_path / "ops")
    repository.commit(files())
    with cluster_of(1) as cluster:
        cluster.form(1)
        (node,) = cluster.nodes
        node.load_image(an_archive(python_archive(), name="python:3-alpine"))
        run_cli(node, "node", "update", "--entry", "on", node.name)
        add = ("source", "add", "--detach", "--git", str(repository.path))
        run_cli(node, *add, "staging", "--environment", "staging", "--suffix", "-staging")
        run_cli(node, *add, "live", "--environment", "live", "--after", "staging")

        staging = node.cli("sync", "staging", "--wait")
        assert staging.code == 0
        assert CAUSE in staging.err
        assert CAUSE in node.cli("sync", "live", "--wait").err
        assert "shop_web" not in run_cli(node, "service", "ls")

        node.host_of.run("ip", "link", "set", "lo", "up")
        node.host_of.run("curl", "-sf", "--noproxy", "*", "-H", "Host: staging.test", f"http://{node.host_of.address}/repair")
        cluster.eventually(lambda: "shop_web" in run_cli(node, "service", "ls"), "the stack is promoted")
