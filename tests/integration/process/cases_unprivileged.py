"""Tests of the process executor without root. test_process_unprivileged.py runs them as an unprivileged user."""

from __future__ import annotations

import io
import os
import resource
import signal
import socket
import tarfile
from pathlib import Path
from typing import Any

import msgspec
import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.process.plan.rootless import image_support_error
from stackd.agent.executor.task_dir import TaskDirectory
from stackd.base.errors import TaskFault
from stackd.base.ids import BlobDigest
from stackd.base.time import SECOND, Duration
from stackd.images import archive
from stackd.images.model import Platform
from stackd.spec.stack import FileRef, Mount, MountType, Port, Resources
from tests.support.contracts.same_container_contract import SameContainerCase, check_same_container
from tests.support.hosts.node import free_port
from tests.support.hosts.process_host import ProcessHarness, a_task, drive, sh, until, until_logged
from tests.support.hosts.shared_state import command_lines
from tests.support.images.archives import busybox_image, entry, layer

HERE = Platform("linux", "amd64")


def test_unprivileged_task_runs_as_a_plain_process_in_its_own_directory(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        context = sh("id -u; pwd; echo x > mark; grep NoNewPrivs /proc/self/status; exit 3")
        ended, output = await bench.ended(context)
        assert ended.code == 3
        assert output.split() == [str(os.getuid()), str(tmp_path / "tasks" / context.id / "home"), "NoNewPrivs:", "1"]
        await bench.controllers[0].remove()
        assert not list((tmp_path / "tasks").iterdir())

    drive(tmp_path, script)


def test_unprivileged_task_is_killed_before_the_daemon_and_leaves_it_room_to_fork(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        _, output = await bench.ended(sh("cat /proc/self/oom_score_adj; awk '/processes/ { print $3 }' /proc/self/limits"))
        score, processes = map(int, output.split())
        assert score > int(Path("/proc/self/oom_score_adj").read_text())
        own, _ = resource.getrlimit(resource.RLIMIT_NPROC)
        assert own == resource.RLIM_INFINITY or processes < own

    drive(tmp_path, script)


def test_stopping_an_unprivileged_task_kills_all_its_descendants(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(sh('setsid sleep 65.5 & (setsid sh -c "sleep 66.5; :" &); echo up; sleep 60'))
        await until_logged(task, "up")
        ended = await task.stop()
        assert ended is not None
        assert ended.code == 128 + signal.SIGTERM
        await until(lambda: not running("65.5") and not running("66.5"), "its descendants are gone")

    drive(tmp_path, script)


def test_unprivileged_task_exits_when_its_supervising_process_is_killed(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        context = sh("sleep 67.5; :")
        task = await bench.running(context)
        os.kill(TaskDirectory(tmp_path / "tasks" / context.id).monitor_pid(), signal.SIGKILL)
        assert (await task.wait()).code == 137
        await until(lambda: not running("67.5"), "the task is gone")

    drive(tmp_path, script)


def test_unprivileged_task_that_ignores_sigterm_is_killed_after_the_grace_period(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        stubborn = "trap '' TERM; echo up; while :; do sleep 0.05; done"
        task = await bench.running(sh(stubborn, stop_grace_ns=Duration(SECOND // 5)))
        await until_logged(task, "up")
        ended = await task.stop()
        assert ended is not None
        assert ended.code == 137

    drive(tmp_path, script)


def test_restarted_daemon_adopts_an_unprivileged_task(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        context = sh("sleep 60")
        task = await bench.running(context)
        later = await bench.restart_daemon()
        found = await later.controller(context).adopt()
        assert found is not None
        assert (found.running, found.handle.pid) == (True, await task.pid())

    drive(tmp_path, script)


def test_unprivileged_task_may_publish_a_port_equal_to_its_target_port(tmp_path: Path) -> None:
    port = free_port()

    async def script(bench: ProcessHarness) -> None:
        await bench.running(a_task("sleep", "60", ports=(Port(target=port, published=port),)))

    drive(tmp_path, script)


GREETER = """
import os, socket, sys
with socket.create_server(("", int(os.environ["PORT"]))) as server:
    print("up", flush=True)
    while True:
        client, _ = server.accept()
        client.sendall(sys.argv[1].encode())
        client.close()
"""


def test_unprivileged_replicas_that_listen_on_different_host_ports_share_one_published_port(tmp_path: Path) -> None:
    published = free_port()

    def greeters() -> set[str]:
        found = set()
        for _ in range(10):
            with socket.create_connection(("127.0.0.1", published), 10) as client:
                found.add(client.recv(9).decode())
        return found

    async def script(bench: ProcessHarness) -> None:
        assert "ports-told" in (await bench.executor.describe()).features
        ports = (Port(target=80, published=published),)
        greeter = ("python3", "-c", GREETER)
        contexts = [a_task(*greeter, name, ports=ports, env=("PORT={{.Task.Port}}",)) for name in "ab"]
        tasks = [await bench.running(context) for context in contexts]
        for task in tasks:
            await until_logged(task, "up")
        assert greeters() == {"a", "b"}
        await bench.executor.close()
        await bench.executor.start()
        assert greeters() == {"a", "b"}
        await tasks[0].stop()
        assert greeters() == {"b"}
        await tasks[1].stop()
        with pytest.raises(ConnectionRefusedError):
            greeters()

    drive(tmp_path, script)


@pytest.mark.parametrize(
    ("code", "more"),
    [
        ("agent.process.port_map", {"ports": (Port(target=80, published=8080),)}),
        ("agent.process.needs_root", {"configs": (FileRef(source="c", target="/c", digest=BlobDigest("c")),)}),
        ("agent.process.needs_root", {"secrets": (FileRef(source="s", target="s", digest=BlobDigest("c")),)}),
        ("agent.process.needs_root", {"mounts": (Mount(type=MountType.TMPFS, target="/data"),)}),
        ("agent.process.needs_root", {"user": "root"}),
        ("agent.process.needs_root", {"hostname": "box"}),
        ("agent.process.limits", {"limits": Resources(pids=10)}),
    ],
)
def test_settings_that_need_root_are_rejected_with_a_hint(tmp_path: Path, code: str, more: dict[str, object]) -> None:
    async def script(bench: ProcessHarness) -> None:
        with pytest.raises(TaskFault) as fault:
            await bench.controller(sh("true", files={"c": b""}, **more)).prepare()
        assert fault.value.code == code
        assert fault.value.hint

    drive(tmp_path, script)


def test_unprivileged_task_fails_to_start_if_its_port_is_in_use(tmp_path: Path) -> None:
    with socket.socket() as taken:
        taken.bind(("0.0.0.0", 0))
        taken.listen()
        number = taken.getsockname()[1]

        async def script(bench: ProcessHarness) -> None:
            task = bench.controller(a_task("sleep", "60", ports=(Port(target=number, published=number),)))
            await task.prepare()
            with pytest.raises(TaskFault, match=f"port {number}/tcp is already in use on this host"):
                await task.start()

        drive(tmp_path, script)


@pytest.mark.skipif(
    os.geteuid() == 0 or int(Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").read_text()) <= 80, reason="may bind port 80"
)
def test_privileged_port_is_reported_as_permission_denied_rather_than_in_use(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        task = bench.controller(a_task("sleep", "60", ports=(Port(target=80, published=80),)))
        await task.prepare()
        with pytest.raises(TaskFault, match="port 80/tcp can't be used: permission denied"):
            await task.start()

    drive(tmp_path, script)


def test_unprivileged_node_does_not_advertise_features_that_need_root(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        assert not {"ports-map", "namespaces", "limits"} & set((await bench.executor.describe()).features)

    drive(tmp_path, script)


SAID = """
id -u; cat /proc/1/comm; cat /etc/old /run/secrets/key; stat -c %u /etc/shared
echo new > /etc/new; touch /data/kept; grep Seccomp: /proc/self/status; ls /home || echo no home
"""


@pytest.mark.needs("busybox", "userns")
def test_rootless_image_runs_in_a_user_namespace(tmp_path: Path) -> None:
    """Requires unprivileged user namespaces. Files owned by root in the task belong to the current user on the host."""
    assert image_support_error(tmp_path) == ""
    old = layer(
        entry("etc/old", b"old\n"),
        entry("etc/shared", b"", uid=33, gid=33),
        entry("locked", kind=tarfile.DIRTYPE, mode=0o500),
    )
    new = layer(entry("etc/old", b"newer\n"), entry("locked/.wh..wh..opq"))
    file = io.BufferedReader(io.BytesIO(busybox_image(old, new, Cmd=["sh", "-c", SAID])))

    async def script(bench: ProcessHarness) -> None:
        images = bench.executor._host.images  # type: ignore[attr-defined]
        archive.load(images.store, file, HERE, "", print)
        secret = FileRef(source="key", target="key", digest=BlobDigest("k"))
        volume = Mount(type=MountType.VOLUME, target="/data", source="data")
        task = an_image_task("app:1", files={"k": b"a secret\n"}, secrets=(secret,), mounts=(volume,))
        ended, output = await bench.ended(task)
        user, first, *said = output.splitlines()[:5]
        assert (user, said) == ("0", ["newer", "a secret", "0"]), output
        assert first == "sh", "the program is process 1"
        assert "Seccomp:\t2" in output
        assert "no home" in output
        assert ended.code == 0
        assert (tmp_path / "volumes/data/_data/kept").stat().st_uid == os.geteuid()
        with pytest.raises(TaskFault, match="user 33 needs root"):
            await bench.running(an_image_task("app:1", user="33"))
        for controller in bench.controllers:
            await controller.remove()
        images.store.remove("app:1")
        assert not list((tmp_path / "images/layers").iterdir())

    drive(tmp_path, script)


def test_unprivileged_task_passes_its_directory_to_its_successors(tmp_path: Path) -> None:
    async def script(bench: ProcessHarness) -> None:
        await check_same_container(SameContainerCase(a_task("sleep", "600"), ("orders",), bench.restart_daemon))
        assert not list((tmp_path / "kept").iterdir())

    drive(tmp_path, script)


@pytest.mark.needs("busybox", "userns")
def test_rootless_container_passes_from_task_to_task(tmp_path: Path) -> None:
    file = io.BufferedReader(io.BytesIO(busybox_image(Cmd=["sleep", "600"], Volumes={"/data": {}})))
    context = an_image_task("app:1", stop_signal="SIGKILL")

    async def script(bench: ProcessHarness) -> None:
        archive.load(bench.executor.images.store, file, HERE, "", print)
        await check_same_container(SameContainerCase(context, ("/etc/orders", "/data/orders"), bench.restart_daemon))
        assert not list((tmp_path / "kept").iterdir())

    drive(tmp_path, script)


def an_image_task(image: str, **more: Any) -> TaskContext:
    context = a_task(**more)
    container = msgspec.structs.replace(context.spec.container, image=image, command=None)
    spec = msgspec.structs.replace(context.spec, container=container, executor="container")
    return TaskContext(context.assignment, spec, context.files, context.networks)


def running(argument: str) -> bool:
    """Return True if any process on this host has `argument` in its command line."""
    return any(argument.encode() in command.split(b"\0") for command in command_lines().values())
