"""End-to-end tests of `make demo`: it starts a node, serves a real request and cleans up."""

from __future__ import annotations

import os
import signal
import socket
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.support.hosts.node import free_port

LIMIT_SECONDS = 90.0


@pytest.fixture
def port() -> int:
    return free_port()


@pytest.fixture
def temporary() -> Iterator[dict[str, str]]:
    """Yield an environment with a private TMPDIR, and assert afterwards that the directory is empty."""
    with tempfile.TemporaryDirectory() as directory:  # tmp_path can be too long for the path of a Unix socket
        yield os.environ | {"TMPDIR": directory}
        assert list(Path(directory).iterdir()) == []


def demo(*arguments: str) -> list[str]:
    return [sys.executable, "-m", "stackd.cli.demo", "--executor", "process", *arguments]


def test_demo_serves_a_request_and_cleans_up(temporary: dict[str, str], port: int) -> None:
    ended = subprocess.run(
        demo("--once", "--port", str(port)), env=temporary, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False
    )
    assert ended.returncode == 0, ended.stderr
    assert f"http://127.0.0.1:{port}/ responds: Hello from stackd" in ended.stdout
    assert "Everything is down." in ended.stdout


def test_demo_cleans_up_on_sigint(temporary: dict[str, str], port: int) -> None:
    running = subprocess.Popen(demo("--port", str(port)), env=temporary, stdout=subprocess.PIPE, text=True)
    assert running.stdout is not None
    try:
        for line in running.stdout:
            if "Press Ctrl-C to stop" in line:
                running.send_signal(signal.SIGINT)
                break
        rest, _ = running.communicate(timeout=LIMIT_SECONDS)
    finally:
        running.kill()
        running.wait()
    assert running.returncode == 0
    assert "Everything is down." in rest


def test_demo_reports_a_port_in_use_before_starting_a_node(temporary: dict[str, str]) -> None:
    with socket.socket() as listener:
        listener.bind(("0.0.0.0", 0))
        listener.listen()
        port = str(listener.getsockname()[1])
        ended = subprocess.run(
            demo("--once", "--port", port), env=temporary, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False
        )
    assert ended.returncode == 1
    assert f"error[demo.port.taken]: port {port} is already in use" in ended.stderr
