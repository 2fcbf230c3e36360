from __future__ import annotations

import contextlib
import shutil
from collections.abc import Iterator
from pathlib import Path

import pytest

from stackd.agent.executor.docker import DockerExecutor
from stackd.agent.executor.docker.secret_files import memory_directory
from stackd.agent.executor.process import ProcessExecutor
from tests.integration.mirrored_volumes.node_support import Node
from tests.support.builders.docker import IMAGE
from tests.support.hosts.dockerd import PrivateDockerd, private_dockerd
from tests.support.hosts.loop_disk import loop_disk
from tests.support.images.rootfs import busybox_archive


@pytest.fixture(scope="module")
def dockerd() -> Iterator[PrivateDockerd]:
    with private_dockerd() as engine:
        engine.import_image(IMAGE, busybox_archive())
        yield engine


@pytest.fixture(params=["process", pytest.param("docker", marks=pytest.mark.needs("docker"))])
def node(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Node]:
    state = tmp_path / request.param
    with loop_disk(tmp_path / "mirror.img", tmp_path / "mirror/root") as disk, contextlib.ExitStack() as cleanup:
        if request.param == "docker":
            dockerd = request.getfixturevalue("dockerd")
            node = Node(tmp_path, disk, lambda: DockerExecutor(dockerd.url, state), IMAGE)
            cleanup.callback(lambda: shutil.rmtree(memory_directory((state / "id").read_text().strip()) or "", True))
            cleanup.callback(dockerd.remove_containers)
        else:
            node = Node(tmp_path, disk, lambda: ProcessExecutor(state), "example:1")
        cleanup.callback(node.clear)
        yield node
