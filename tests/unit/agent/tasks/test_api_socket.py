"""Tests of which mounts lead to the tasks' Docker API socket."""

from __future__ import annotations

import pytest

from stackd.agent.tasks.api_socket import FilesWithApiSocket, TaskApiSocket
from stackd.agent.tasks.mounted_files import NoFiles
from stackd.spec.stack import ContainerSpec, Mount, MountType, TaskSpec


@pytest.mark.parametrize(
    ("source", "choice", "is_replaced"),
    [
        ("/var/run/docker.sock", "cluster", True),
        ("/var/run/docker.sock", "engine", False),
        ("/var/run/docker.sock", "", False),
        ("DATA/docker.sock", "", True),
        ("/srv/docker.sock", "cluster", False),
    ],
)
def test_docker_socket_mount_is_redirected_to_stackds_api_socket_if_the_service_asks_for_it(
    tmp_path, source, choice, is_replaced
):
    api_socket = TaskApiSocket(tmp_path)
    mount = Mount(type=MountType.BIND, source=source.replace("DATA", str(tmp_path)), target="/s")
    spec = TaskSpec(container=ContainerSpec(image="a", mounts=(mount,)), docker_socket=choice)
    (local,) = FilesWithApiSocket(NoFiles(), api_socket).with_local_paths(spec).container.mounts
    assert local.source == (str(api_socket.path) if is_replaced else mount.source)
