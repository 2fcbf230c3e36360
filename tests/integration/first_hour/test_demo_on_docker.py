"""The demo where Docker is: with the image at hand, and where no registry can be reached."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.support.hosts.dockerd import private_dockerd
from tests.support.hosts.node import free_port
from tests.support.images.rootfs import python_archive

pytestmark = pytest.mark.needs("root", "docker", "net")

LIMIT_SECONDS = 110.0


def demo(docker_host: str) -> subprocess.CompletedProcess[str]:
    """The demo, once."""
    command = [sys.executable, "-m", "stackd.cli.demo", "--once", "--port", str(free_port()), "--docker-host", docker_host]
    return subprocess.run(command, capture_output=True, text=True, timeout=LIMIT_SECONDS, check=False)


def test_the_demo_runs_in_a_container() -> None:
    with private_dockerd() as engine:
        engine.import_image("python:3-alpine", python_archive())
        ended = demo(engine.url)
        assert ended.returncode == 0, ended.stdout + ended.stderr
        assert " answers: Hello from stackd" in ended.stdout
        assert "is up with the docker executor" in ended.stderr
        assert engine.docker("ps", "--all", "--quiet") == ""


def test_the_demo_needs_no_registry() -> None:
    with private_dockerd(isolated=True) as engine:
        ended = demo(engine.url)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "Docker can't run it" in ended.stderr
    assert " answers: Hello from stackd" in ended.stdout
