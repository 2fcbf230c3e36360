"""A worker whose daemon hangs, whose manager dies, and whose host then reboots, on both executors."""

from __future__ import annotations

import json
import signal
import subprocess
from contextlib import ExitStack

import pytest
from msgspec.structs import replace

from stackd.agent.offline.saved_state import load_state
from stackd.base.records import encode
from tests.support.hosts.cluster import cluster_of
from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.namespaces import network_of_hosts
from tests.support.images.rootfs import python_archive

pytestmark = [pytest.mark.needs("root", "net", "haproxy", "docker"), pytest.mark.long]

SERVER = """
import os, socket
from http.server import BaseHTTPRequestHandler, HTTPServer
class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        if self.path == "/crash":
            open("/crashed", "w").close()
            os._exit(1)
        if self.path == "/crashed":
            os.stat("/crashed")
        socket.create_connection(("db", 8000), 1).close()
        self.send_response(200)
        self.end_headers()
        self.wfile.write(open("/run/greeting", "rb").read())
HTTPServer(("", 8000), Handler).serve_forever()
"""
STACK = f"""
x-stackd: {{executor: auto}}
x-task: &task
  image: python:3-alpine
  command: [python3, -c, {json.dumps(SERVER)}]
  configs: [{{source: greeting, target: /run/greeting}}]
  stop_grace_period: 0s
  deploy: {{placement: {{constraints: [node.role == worker]}}, restart_policy: {{delay: 1s}}, update_config: {{monitor: 1s}}}}
services:
  web: {{<<: *task, ports: ["8080:8000"], deploy: {{mode: global}}}}
  db:
    <<: *task
    restart: always
    deploy: {{placement: {{constraints: [node.role == worker]}}, update_config: {{monitor: 1s}}}}
    volumes: ["data:/mnt"]
    x-stackd: {{route: [{{host: db.test, port: 8000, tls: "off"}}]}}
  vault: {{<<: *task, secrets: [key]}}
volumes: {{data: {{}}}}
configs: {{greeting: {{content: hello}}}}
secrets: {{key: {{file: ./key}}}}
"""


@pytest.mark.parametrize("executor", ["process", "docker"])
def test_worker_keeps_serving_and_says_what_waits(executor: str, tmp_path) -> None:
    with ExitStack() as started:
        network, engine = started.enter_context(network_of_hosts(3)), None
        if executor == "docker":
            engine = started.enter_context(
                private_dockerd(namespace=network.hosts[1].namespace, hostname="node2", firewall=True)
            )
            engine.import_image("python:3-alpine", python_archive())
        cluster = started.enter_context(cluster_of(3, engines=[None, engine, None], network=network))
        cluster.form(1)
        manager, worker, client = cluster.nodes
        (tmp_path / "key").write_text("hunter2")
        (tmp_path / "shop.yaml").write_text(STACK)
        manager.cli("node", "update", "--availability", "drain", "node3")
        manager.cli("node", "update", "--entry", "on", "node2")
        assert (done := manager.cli("apply", "-f", str(tmp_path / "shop.yaml"), "--timeout", "40s")).code == 0, done.err

        def serves(where=":80", times=1):
            curl = "curl", "-s", "--noproxy", "*", "-m", "2", "-H", "Host: db.test", f"http://{worker.host_of.address}{where}"
            answers = (subprocess.run([*client.host_of.enter, *curl], capture_output=True, check=False) for _ in range(times))
            return all(one.stdout == b"hello" for one in answers)

        cluster.eventually(serves, "the route is served")
        (database,) = manager.running_tasks("shop_db")
        worker.signal(signal.SIGSTOP)
        assert serves(times=3), "DNS and virtual IPs need no daemon"
        worker.resume()

        manager.clear()
        network.disconnect(manager.host_of)
        assert not serves("/crash")
        cluster.eventually(serves, "the crashed task is restarted", 90)
        assert serves("/crashed"), "it has its own container again"
        cluster.eventually(lambda: serves(":8080", 20), "the dead host gets no connections")
        ps = worker.cli("ps")
        assert (ps.code, "shop_db.1" in ps.out, "No leader" in ps.err) == (3, True, True)
        assert worker.cli("ps", "-o", "json").out == ""
        assert "GET /" in worker.cli("logs", "--local", "shop_db").err

        worker.power_off()
        if engine is not None:
            engine.start()
        saved = worker.data / "offline"
        assert b"hunter2" not in saved.read_bytes()
        saved.write_bytes(encode(replace(load_state(saved), boot="earlier")))
        worker.start()
        cluster.eventually(lambda: serves() and serves(":8080", 20), "the proxy and the tasks start after a reboot", 90)
        assert serves("/crashed"), "it still has its own container"
        assert "shop_vault.1 waits for a leader: it needs secrets" in worker.cli("doctor").out
        assert json.loads(worker.cli("status", "--local", "-o", "json").out)["connected"] is False

        network.reconnect(manager.host_of)
        manager.start()
        cluster.eventually(lambda: '"connected": true' in worker.cli("ps", "--local", "-o", "json").out, "it has a leader")
        cluster.eventually(
            lambda: "Running" in worker.cli("ps", "--local", "shop_vault").out, "the leader restarts the task with a secret"
        )
        manager.converged("shop_web", "shop_db", "shop_vault")
        assert [one.id for one in manager.running_tasks("shop_db")] == [database.id]
