"""Tasks behind one published port are replaced under constant load without a failed request."""

from __future__ import annotations

import json

import pytest

from tests.support.builders.stack_files import behind_one_port
from tests.support.clients.steady_requests import Requests
from tests.support.hosts.node import RunningNode, free_port


@pytest.mark.parametrize(("order", "checked"), [("start-first", True), ("start-first", False), ("stop-first", False)])
def test_no_request_fails_during_a_rolling_update_on_one_node(node: RunningNode, order: str, checked: bool) -> None:
    port, file = free_port(), node.home / "hello.yaml"
    file.write_text(behind_one_port(port, "hello", order, checked=checked))
    done = node.cli("apply", "-f", file)
    assert done.code == 0, done.err
    before = {task.id for task in node.tasks("hello_web")}

    first = file.read_text()
    with Requests(port, page=b"hello") as asked:
        node.eventually(lambda: asked.answered > 20, "the service responds")
        release = 1
        while release == 1 or asked.answered < 100:  # on a busy machine, one update may finish before 100 responses
            release += 1
            # The response stays the same, so that it can be checked. The label alone triggers the update.
            file.write_text(first.replace("    command:\n", f"    labels: {{release: '{release}'}}\n    command:\n"))
            done = node.cli("apply", "-f", file)
            assert done.code == 0, done.err

    assert not before & {task.id for task in node.tasks("hello_web")}
    assert asked.failed == []


def test_next_batch_waits_for_its_turn_and_loses_no_request(docker_node: RunningNode) -> None:
    node, port = docker_node, free_port()
    now = "cut -d' ' -f1 /proc/uptime"
    program = f"trap exit TERM; {now}; mkdir /www; echo hello > /www/index.html; sleep 1; {now}; httpd -f -p 80 -h /www & wait"
    web = {
        "image": "python:3-alpine",
        "command": ["sh", "-c", program],
        "ports": [f"{port}:80"],
        "healthcheck": {"test": "wget -qO- http://127.0.0.1/", "interval": "10s", "start_period": "1m"},
        "deploy": {"replicas": 4, "update_config": {"order": "start-first", "parallelism": 2, "monitor": "1ns"}},
        "x-stackd": {"drain_time": "10s"},
    }

    def apply(release: str) -> None:
        file = node.home / "hello.yaml"
        file.write_text(json.dumps({"name": "hello", "services": {"web": web | {"environment": {"RELEASE": release}}}}))
        done = node.cli("apply", "-f", file, "--yes", seconds=120)
        assert done.code == 0, done.err

    apply("1")
    with Requests(port) as asked:
        node.eventually(lambda: asked.answered, "the service responds")
        apply("2")
    assert asked.failed == []
    assert node.engine is not None
    containers = node.engine.docker("ps", "--quiet", "--filter", "name=hello_web").split()
    assert len(containers) == 4
    times = [[float(word) for word in node.engine.docker("logs", container).split()] for container in containers]
    began, listened = map(sorted, zip(*times, strict=True))
    assert began[2] >= listened[0]
    assert began[3] >= listened[1]
