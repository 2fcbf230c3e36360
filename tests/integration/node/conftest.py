"""Fixtures for single-node tests: one shared private dockerd, and a fresh node per test on either executor."""

from __future__ import annotations

import os
from collections.abc import Iterator

import pytest

from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.node import NOBODY, RunningNode, running_node
from tests.support.images.rootfs import python_archive

IMAGE = "python:3-alpine"
"""Image name that the examples use. The tests build this image from the host's files."""

DOCKER = pytest.param("docker", marks=pytest.mark.needs("docker", "root", "net"))
PROCESS = pytest.param("process", marks=pytest.mark.needs("root", "net"))


@pytest.fixture(scope="session")
def engine() -> Iterator[PrivateDockerd]:
    with private_dockerd() as engine:
        engine.import_image(IMAGE, python_archive())
        yield engine


@pytest.fixture(params=[DOCKER, PROCESS])
def node(request: pytest.FixtureRequest) -> Iterator[RunningNode]:
    """Start a node whose source is an empty directory."""
    with running_node(request.param, _engine_for(request.param, request)) as node:
        yield node


@pytest.fixture(params=[DOCKER])
def docker_node(request: pytest.FixtureRequest) -> Iterator[RunningNode]:
    with running_node("docker", _engine_for("docker", request)) as node:
        yield node


@pytest.fixture
def second_node(engine: PrivateDockerd) -> Iterator[RunningNode]:
    """Start a second node that shares the Docker Engine of `docker_node`."""
    with running_node("docker", engine) as node:
        yield node


@pytest.fixture(params=[PROCESS])
def process_node() -> Iterator[RunningNode]:
    with running_node("process") as node:
        yield node


@pytest.fixture(params=[DOCKER, PROCESS])
def idle_node(request: pytest.FixtureRequest) -> Iterator[RunningNode]:
    """Provide a node that has not been started yet."""
    with running_node(request.param, _engine_for(request.param, request), started=False) as node:
        yield node


@pytest.fixture
def plain_node() -> Iterator[RunningNode]:
    """Start a node as an unprivileged user."""
    with running_node("process", uid=None if os.geteuid() else NOBODY) as node:
        yield node


def _engine_for(executor: str, request: pytest.FixtureRequest) -> PrivateDockerd | None:
    if executor != "docker":
        return None
    engine: PrivateDockerd = request.getfixturevalue("engine")
    engine.revive()  # a failed test may have left dockerd stopped
    return engine
