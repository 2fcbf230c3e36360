"""Tests of `port-forward`, `stop`, `start` and abbreviated names on Docker."""

import json
import socket
import urllib.request

import pytest

from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import running_node
from tests.support.images.archives import docker_archive
from tests.support.images.rootfs import busybox_archive

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "busybox", "docker")]

SERVE = "[ -e /data/f ] || head -c 3000000 /dev/urandom > /data/f; echo ready; exec httpd -f -p 127.0.0.1:8000 -h /data"


@pytest.fixture
def node():
    with private_dockerd() as engine, running_node("docker", engine) as node:
        yield node


def succeed(node, *arguments):
    done = node.cli(*arguments)
    assert done.code == 0, done.err
    return done


def download(address):
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(f"http://{address}/f", timeout=30) as response:
        return response.read()


def test_a_forwarded_port_serves_the_same_data_after_a_stop_and_a_start(node):
    node.load_image(docker_archive(busybox_archive(), name="busybox:1"))
    web = {
        "x-stackd": {"executor": "docker"},
        "image": "busybox:1",
        "command": ["sh", "-c", SERVE],
        "volumes": ["data:/data"],
        "stop_signal": "SIGKILL",
        "healthcheck": {
            "test": ["CMD", "wget", "-qO/dev/null", "http://127.0.0.1:8000/f"],
            "interval": "1s",
            "start_period": "1m",
        },
        "deploy": {"update_config": {"monitor": "100ms"}},
    }
    (file := node.home / "shop.yaml").write_text(json.dumps({"services": {"web": web}, "volumes": {"data": {}}}))
    succeed(node, "apply", file)
    assert "ready" in succeed(node, "logs", "-n", "5", "shop_web.1").out
    with node.cli_in_background("port-forward", "--json", "web", ":8000", ":8001") as forward:
        served, closed = (json.loads(forward.stdout.readline())["address"] for _ in range(2))
        assert len(data := download(served)) == 3_000_000
        with socket.create_connection(tuple(closed.split(":")), timeout=30) as connection:
            assert connection.recv(1) == b""
        assert "cannot connect to port 8001" in forward.stderr.readline()
        succeed(node, "stop", "shop")
        assert ([one.health for one in node.status().stacks], node.tasks("shop_web")) == (["stopped"], [])
        again = node.cli("apply", file)
        assert (again.code, "`stackd start shop`" in again.err) == (5, True)
        succeed(node, "start", "shop")
        assert download(served) == data
    assert any("port 8000" in one.message for one in node.events())
