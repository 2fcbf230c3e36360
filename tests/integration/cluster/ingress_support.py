"""Helpers that `test_ingress.py` shares with other tests."""

from __future__ import annotations

import subprocess
from pathlib import Path

from tests.support.hosts.cluster import Cluster, ClusterNode

IMAGE = "python:3-alpine"

SERVER = """
import os, signal, time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
class Who(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    def do_GET(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        time.sleep(0.01)
        seen = self.headers["X-Forwarded-For"], self.headers["X-Forwarded-Proto"]
        said = " ".join([os.environ["NODE"], os.environ["RELEASE"], *seen]).encode()
        self.send_response(200)
        self.send_header("Content-Length", str(len(said)))
        self.end_headers()
        self.wfile.write(said)
    do_POST = do_GET
    def log_message(self, *_):
        pass
ThreadingHTTPServer.request_queue_size = 100
signal.signal(signal.SIGTERM, lambda *_: os._exit(0))
ThreadingHTTPServer(("", 8000), Who).serve_forever()
"""
"""An HTTP server that exits immediately on SIGTERM, even in the middle of a request."""


def run_cli(node: ClusterNode, *command: str) -> str:
    done = node.cli(*command)
    assert done.code == 0, f"{done.err}\n{node.report()}"
    return done.out


def deploy(node: ClusterNode, text: str) -> None:
    file = Path(node.home / "shop.yaml")
    file.write_text(text)
    run_cli(node, "apply", "-f", str(file))


def fetch(cluster: Cluster, number: int, url: str, *options: str) -> str:
    """Request `url` through an ingress node from the third host, and return curl's output."""
    host, address = url.partition("://")[2].partition("/")[0], cluster[number].host_of.address
    name = ["--resolve", f"{host}:80:{address}", "--resolve", f"{host}:443:{address}"]
    command = [*cluster[2].host_of.enter, "curl", "-s", "--max-time", "5", *name, *options, url]
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout


def until_served(cluster: Cluster, number: int) -> None:
    cluster.eventually(lambda: "one" in fetch(cluster, number, "http://plain.test/"), f"node{number + 1} serves the name")
