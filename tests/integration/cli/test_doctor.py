"""Tests that `stackd doctor` can probe the real host. The rules that evaluate the probes have their own unit tests."""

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
    """Run `stackd doctor`, and return its exit code and findings by name. If findings share a name, a problem takes
    precedence.
    """
    command = [STACKD, "doctor", "-o", "json", "--data-dir", str(place / "data"), *arguments]
    command += ["--docker-host", f"unix://{place}/no-engine.sock"]
    ended = subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False)
    document = json.loads(ended.stdout)
    assert (document["apiVersion"], document["kind"]) == ("stackd/v1", "CheckList")
    items = sorted(document["items"], key=lambda item: item["level"] == "problem")
    return ended.returncode, {item["name"]: item for item in items}


def test_doctor_checks_a_host_without_a_daemon(tmp_path: Path) -> None:
    _, found = doctor(tmp_path)
    assert found["daemon"]["message"].startswith("not running for ")
    assert found["docker"]["level"] == "warning"
    assert found["kernel"]["message"].count(os.uname().release) == 1
    assert not (tmp_path / "data").exists()


def test_doctor_reports_a_published_port_that_is_already_in_use(tmp_path: Path, listener: socket.socket) -> None:
    port = listener.getsockname()[1]
    stack = tmp_path / "stack.yaml"
    stack.write_text(f'name: shop\nservices:\n  web:\n    image: nginx:1.25\n    ports: ["{port}:80"]\n')
    code, found = doctor(tmp_path, "-f", str(stack))
    assert code == 1
    assert found["ports"]["message"].startswith(f"port {port}/tcp, published by shop_web, is already in use by ")
    assert f"process {os.getpid()}" in found["ports"]["message"]


def test_doctor_detects_a_running_daemon() -> None:
    with running_node("process", uid=None if os.geteuid() else NOBODY) as node:
        ended = node.cli("doctor", "--data-dir", node.data, "-o", "json", "--docker-host", f"unix://{node.home}/no-engine.sock")
        found = {item["name"]: item for item in ended.json()["items"]}
        assert found["daemon"]["message"].endswith(f"is running on {node.data}")
        assert "processes" in found["docker"]["message"]
