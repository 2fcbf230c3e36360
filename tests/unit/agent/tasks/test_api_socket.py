"""Tests of which mounts lead to the tasks' Docker API socket."""

from __future__ import annotations

import io
import os

import pytest

from stackd.agent.tasks import socket_keeper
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


def test_mount_of_another_file_with_the_same_name_does_not_keep_the_socket(tmp_path, monkeypatch):
    ours, mounted = tmp_path / "docker.sock", tmp_path / "in task"
    ours.touch()
    mounted.touch()
    line = rf"40 30 0:25 /run/docker.sock {tmp_path}/in\040task rw - tmpfs tmpfs rw".encode()
    tables = {f"/proc/{os.getpid()}/mountinfo": line}
    monkeypatch.setattr(socket_keeper, "open", lambda path, _mode: io.BytesIO(tables.get(path, b"")), raising=False)
    assert not socket_keeper.is_mounted(str(ours), ours.stat())
    mounted.unlink()
    mounted.hardlink_to(ours)
    assert socket_keeper.is_mounted(str(ours), ours.stat())
