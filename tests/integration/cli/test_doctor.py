"""`stackd doctor` on this very machine: what it says is checked with the pure rules; here it has to find its way."""

from __future__ import annotations

import json
import os
import socket
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.support.hosts.node import NOBODY, running_node

STACKD = str(Path(sys.executable).with_name("stackd"))
LIMIT_SECONDS = 60.0


@pytest.fixture
def listener() -> Any:
    with socket.socket() as taken:
        taken.bind(("", 0))
        taken.listen()
        yield taken


def doctor(place: Path, *arguments: str) -> tuple[int, dict[str, dict[str, str]]]:
    """The exit code, and the findings by name: of several, a problem if there is one."""
    command = [STACKD, "doctor", "-o", "json", "--data-dir", str(place / "data"), *arguments]
    command += ["--docker-host", f"unix://{place}/no-engine.sock"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False)
    document = json.loads(ended.stdout)
    assert (document["apiVersion"], document["kind"]) == ("stackd/v1", "CheckList")
    items = sorted(document["items"], key=lambda item: item["level"] == "problem")
    return ended.returncode, {item["name"]: item for item in items}


def test_the_doctor_looks_at_a_machine_without_a_daemon(tmp_path: Path) -> None:
    _, found = doctor(tmp_path)
    assert found["daemon"]["message"].startswith("not running for ")
    assert found["docker"]["level"] == "warning"
    assert found["kernel"]["message"].count(os.uname().release) == 1
    assert not (tmp_path / "data").exists()


def test_a_port_that_a_stack_wants_and_somebody_has_is_a_problem(tmp_path: Path, listener: socket.socket) -> None:
    port = listener.getsockname()[1]
    stack = tmp_path / "stack.yaml"
    stack.write_text(f'name: shop\nservices:\n  web:\n    image: nginx:1.25\n    ports: ["{port}:80"]\n')
    code, found = doctor(tmp_path, "-f", str(stack))
    assert code == 1
    assert found["ports"]["message"].startswith(f"port {port}/tcp, published by shop_web, is already in use by ")
    assert f"process {os.getpid()}" in found["ports"]["message"]


def test_the_doctor_knows_the_daemon_that_runs() -> None:
    with running_node("process", uid=None if os.geteuid() else NOBODY) as node:
        ended = node.cli("doctor", "--data-dir", node.data, "-o", "json", "--docker-host", f"unix://{node.home}/no-engine.sock")
        found = {item["name"]: item for item in ended.json()["items"]}
        assert found["daemon"]["message"].endswith(f"is running on {node.data}")
        assert "processes" in found["docker"]["message"]
