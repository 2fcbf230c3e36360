"""Config and secret files that are mounted into containers."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.docker.engine.engine import remapped_root
from stackd.agent.executor.docker.secret_files import ContainerFiles, memory_directory
from stackd.base.errors import Retry, TaskFault
from stackd.base.ids import BlobDigest
from stackd.engine.state.values import NodeDescription
from stackd.spec.stack import FileRef
from tests.support.builders.docker import a_context

NODE = NodeDescription(hostname="host-1")


def ref(target: str, digest: str, mode: int = 0o444) -> FileRef:
    own = {"uid": str(os.geteuid()), "gid": str(os.getegid())}
    return FileRef(source="settings", target=target, mode=mode, digest=BlobDigest(digest), **own)


def a_task(**files: bytes) -> TaskContext:
    return a_context(files=files, configs=(ref("app.ini", "c1", 0o640),), secrets=(ref("key", "s1"), ref("/etc/key", "s2")))


def test_config_and_secret_files_have_the_right_content_mode_and_target(tmp_path: Path) -> None:
    files = ContainerFiles(tmp_path / "configs", tmp_path / "memory")
    mounts = files.write(a_task(c1=b"config", s1=b"one", s2=b"two"), NODE)
    assert [mount.target for mount in mounts] == ["/app.ini", "/run/secrets/key", "/etc/key"]
    assert [Path(mount.source).read_bytes() for mount in mounts] == [b"config", b"one", b"two"]
    assert stat.S_IMODE(Path(mounts[0].source).stat().st_mode) == 0o640
    assert [Path(mount.source).is_relative_to(tmp_path / "memory") for mount in mounts] == [False, True, True]
    assert stat.S_IMODE(Path(mounts[1].source).parent.stat().st_mode) == 0o700


def test_rewriting_unchanged_secret_files_keeps_their_inodes(tmp_path: Path) -> None:
    files = ContainerFiles(tmp_path / "configs", tmp_path / "memory")
    task = a_task(c1=b"config", s1=b"one", s2=b"two")
    before = [Path(mount.source).stat().st_ino for mount in files.write(task, NODE)]
    assert [Path(mount.source).stat().st_ino for mount in files.write(task, NODE)] == before


def test_existing_secret_files_are_reused_when_their_content_is_not_in_memory(tmp_path: Path) -> None:
    files = ContainerFiles(tmp_path / "configs", tmp_path / "memory")
    task = a_task(c1=b"config", s1=b"one", s2=b"two")
    mounts = files.write(task, NODE)
    assert files.write(TaskContext(assignment=task.assignment, spec=task.spec, files={}), NODE) == mounts


def test_missing_secret_content_is_a_retryable_fault(tmp_path: Path) -> None:
    with pytest.raises(TaskFault, match="has not sent the content of settings") as raised:
        ContainerFiles(tmp_path / "configs", tmp_path / "memory").write(a_task(c1=b"config"), NODE)
    assert raised.value.retry is Retry.LATER


def test_secret_is_rejected_instead_of_written_to_disk_if_there_is_no_tmpfs(tmp_path: Path) -> None:
    with pytest.raises(TaskFault) as raised:
        ContainerFiles(tmp_path / "configs", None).write(a_task(c1=b"config", s1=b"one", s2=b"two"), NODE)
    assert raised.value.code == "agent.docker.no_tmpfs"
    assert b"one" not in b"".join(path.read_bytes() for path in tmp_path.rglob("*") if path.is_file())


def test_removing_a_task_deletes_its_config_and_secret_files(tmp_path: Path) -> None:
    files = ContainerFiles(tmp_path / "configs", tmp_path / "memory")
    task = a_task(c1=b"config", s1=b"one", s2=b"two")
    files.write(task, NODE)
    assert files.tasks() == {task.id}
    files.remove(task.id)
    files.remove(task.id)
    assert files.tasks() == frozenset()
    assert [path for path in tmp_path.rglob("*") if path.is_file()] == []


def test_secret_directory_is_on_a_tmpfs() -> None:
    place = memory_directory("data1")
    assert place is not None
    assert place.parts[1] in ("run", "dev")
    assert place.name == "data1"


@pytest.mark.needs("root")
def test_secret_file_owner_is_offset_by_dockers_userns_remap(tmp_path: Path) -> None:
    info = {"DockerRootDir": "/var/lib/docker/100000.200000"}
    assert remapped_root(info) == (0, 0)
    root = remapped_root(info | {"SecurityOptions": ["name=seccomp,profile=builtin", "name=userns"]})
    task = a_task(c1=b"config", s1=b"one", s2=b"two")
    config = task.spec.container.configs[0]
    status = Path(ContainerFiles(tmp_path / "c", tmp_path / "m", lambda: root).write(task, NODE)[0].source).stat()
    assert (status.st_uid, status.st_gid) == (100_000 + int(config.uid), 200_000 + int(config.gid))
