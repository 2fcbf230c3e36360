"""Fixtures for single-node tests: one shared private dockerd, and a node on either executor.

Each test gets a fresh node, unless its file uses the fixture `shared_nodes`.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from contextlib import AbstractContextManager, ExitStack, contextmanager

import pytest

from stackd.api.control.service import REMOVE_STACK, NameRequest
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.node import NOBODY, RunningNode, running_node
from tests.support.images.rootfs import python_archive

IMAGE = "python:3-alpine"
"""Image name that the examples use. The tests build this image from the host's files."""

DOCKER = pytest.param("docker", marks=pytest.mark.needs("docker", "root", "net"))
PROCESS = pytest.param("process", marks=pytest.mark.needs("root", "net"))


class SharedNodes:
    """Nodes that start when a test needs one, and run until `resources` is closed."""

    def __init__(self, resources: ExitStack) -> None:
        self._resources = resources
        self._idle: dict[str, RunningNode] = {}

    @contextmanager
    def borrow(self, executor: str, engine: PrivateDockerd | None) -> Iterator[RunningNode]:
        """Provide a node without stacks. One with files in its source is not used again, as a source remembers its files."""
        node = self._idle.pop(executor, None) or self._resources.enter_context(running_node(executor, engine))
        yield node
        if not any(node.source.iterdir()):
            _remove_stacks(node)
            self._idle[executor] = node


def _remove_stacks(node: RunningNode) -> None:
    with node.client() as client:
        for stack in node.status().stacks:
            client.call(REMOVE_STACK, NameRequest(name=stack.name))
    node.eventually(lambda: not node.services(), "no service is left")


@pytest.fixture(scope="module")
def shared_nodes() -> Iterator[SharedNodes]:
    """Make `node`, `docker_node` and `process_node` reuse their daemons within a file, and check for leaks at its end.

    Events, history, volumes and settings carry over, so this suits only tests that depend on none of them.
    """
    with ExitStack() as resources:
        yield SharedNodes(resources)


@pytest.fixture(scope="session")
def engine() -> Iterator[PrivateDockerd]:
    with private_dockerd() as engine:
        engine.import_image(IMAGE, python_archive())
        yield engine


@pytest.fixture(params=[DOCKER, PROCESS])
def node(request: pytest.FixtureRequest) -> Iterator[RunningNode]:
    """Start a node whose source is an empty directory."""
    with _node_for(request.param, request) as node:
        yield node


@pytest.fixture(params=[DOCKER])
def docker_node(request: pytest.FixtureRequest) -> Iterator[RunningNode]:
    with _node_for("docker", request) as node:
        yield node


@pytest.fixture
def second_node(engine: PrivateDockerd) -> Iterator[RunningNode]:
    """Start a second node that shares the Docker Engine of `docker_node`."""
    with running_node("docker", engine) as node:
        yield node


@pytest.fixture(params=[PROCESS])
def process_node(request: pytest.FixtureRequest) -> Iterator[RunningNode]:
    with _node_for("process", request) as node:
        yield node


@pytest.fixture(params=[DOCKER, PROCESS])
def idle_node(request: pytest.FixtureRequest) -> Iterator[RunningNode]:
    """Provide a node that has not been started yet, without the volumes of earlier tests."""
    engine = _engine_for(request.param, request)
    if engine is not None:
        for volume in engine.docker("volume", "ls", "--quiet", "--filter", "dangling=true").split():
            engine.docker("volume", "rm", volume)
    with running_node(request.param, engine, started=False) as node:
        yield node


@pytest.fixture
def plain_node() -> Iterator[RunningNode]:
    """Start a node as an unprivileged user."""
    with running_node("process", uid=None if os.geteuid() else NOBODY) as node:
        yield node


def _node_for(executor: str, request: pytest.FixtureRequest) -> AbstractContextManager[RunningNode]:
    engine = _engine_for(executor, request)
    if "shared_nodes" in request.fixturenames:
        shared: SharedNodes = request.getfixturevalue("shared_nodes")
        return shared.borrow(executor, engine)
    return running_node(executor, engine)


def _engine_for(executor: str, request: pytest.FixtureRequest) -> PrivateDockerd | None:
    if executor != "docker":
        return None
    engine: PrivateDockerd = request.getfixturevalue("engine")
    engine.revive()  # a failed test may have left dockerd stopped
    return engine
