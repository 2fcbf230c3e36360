"""Tests of the demo on a host with Docker Engine: with a local image, and without registry access."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import free_port
from tests.support.images.rootfs import python_archive

pytestmark = [pytest.mark.needs("root", "docker", "net", "git"), pytest.mark.long, pytest.mark.timeout(400)]

LIMIT_SECONDS = 300.0


def demo(docker_host: str) -> subprocess.CompletedProcess[str]:
    """Run the demo with `--once` against the given Docker Engine."""
    command = [sys.executable, "-m", "stackd.cli.demo", "--once", "--port", str(free_port()), "--docker-host", docker_host]
    return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False)


def test_demo_uses_the_docker_executor_when_the_image_is_available() -> None:
    with private_dockerd() as engine:
        engine.import_image("python:3-alpine", python_archive())
        ended = demo(engine.url)
        assert ended.returncode == 0, ended.stdout + ended.stderr
        assert " responds: Hello from stackd" in ended.stdout
        assert "shop_web" in engine.docker("events", "--since=10m", "--until=0s")
        assert "Docker failed" not in ended.stderr
        assert engine.docker("ps", "--all", "--quiet") == ""


def test_demo_runs_its_tasks_without_docker_when_no_registry_is_reachable() -> None:
    with private_dockerd(isolated=True) as engine:
        ended = demo(engine.url)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "Docker failed to run the stack" in ended.stderr
    assert " responds: Hello from stackd" in ended.stdout
