"""Tests of process tasks that take over the container of an earlier task."""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import msgspec
import pytest

from stackd.agent.executor.base import TaskContext
from stackd.agent.executor.process.controller import ProcessController
from stackd.agent.executor.storage import Layer
from stackd.base.errors import TaskFault
from stackd.base.time import Instant
from stackd.spec.stack import Mount, MountType
from tests.integration.process.images_support import in_container, load_image
from tests.support.contracts.same_container_contract import (
    SameContainerCase,
    check_same_container,
    find_layer,
    run_shell,
    successor_of,
)
from tests.support.hosts.process_host import ProcessHarness, a_task, assert_no_leaks, drive, output_of

pytestmark = pytest.mark.needs("root", "net")

WAIT = ("sleep", "600")


def lasting(context: TaskContext) -> TaskContext:
    return replace(context, assignment=msgspec.structs.replace(context.assignment, layer_owner=Instant(1)))


def in_image(**container: object) -> TaskContext:
    return lasting(in_container(*WAIT, stop_signal="SIGKILL", **container))


def on_host() -> TaskContext:
    return lasting(a_task(*WAIT))


async def set_aside(bench: ProcessHarness, context: TaskContext, line: str) -> Layer:
    """Run a shell line in a task, and leave only its container."""
    task = await bench.running(context)
    assert await run_shell(task, f"({line}) && echo done") == "done"
    await task.stop()
    found = await find_layer(bench.executor, context)
    assert found is not None
    layer = await bench.executor.storage.set_aside(found, "kept")
    await task.remove()
    return layer


async def take_over(bench: ProcessHarness, context: TaskContext, layer: Layer) -> ProcessController:
    task = bench.controller(successor_of(context, len(bench.controllers)))
    assert await task.take_over(layer) == ""
    await task.prepare()
    await task.start()
    return task


@pytest.mark.parametrize("context", [in_image(), on_host()], ids=["image", "host"])
def test_container_passes_from_task_to_task_and_leaves_nothing(tmp_path: Path, context: TaskContext) -> None:
    load_image(tmp_path, Volumes={"/data": {}})
    paths = ("/etc/orders", "/tmp/orders", *(["/data/orders"] if context.spec.executor else []))

    async def script(bench: ProcessHarness) -> None:
        await check_same_container(SameContainerCase(context, paths, bench.restart_daemon))

    with assert_no_leaks(tmp_path):
        drive(tmp_path, script)
    assert not list((tmp_path / "kept").iterdir())


@pytest.mark.parametrize(("renames", "is_repeated"), [(0, False), (1, True), (2, False), (3, True)])
def test_move_that_is_interrupted_at_any_step_loses_nothing(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, renames: int, *, is_repeated: bool
) -> None:
    context = lasting(a_task(*WAIT, mounts=(Mount(type=MountType.VOLUME, target="/data"),)))
    rename, done = os.rename, []

    def interrupted(source: Path, target: Path) -> None:
        if len(done) == renames:
            raise InterruptedError
        done.append(rename(source, target))

    async def script(bench: ProcessHarness) -> None:
        task = await bench.running(context)
        await run_shell(task, "echo root > /etc/a; echo tmp > /tmp/a; echo volume > /data/a")
        await task.stop()
        found = await find_layer(bench.executor, context)
        with monkeypatch.context() as patch:
            patch.setattr(os, "rename", interrupted)
            with pytest.raises(InterruptedError):
                await bench.executor.storage.set_aside(found, "kept")
        await bench.restart_daemon()
        if is_repeated:
            await bench.executor.storage.set_aside(found, "kept")
        await bench.controller(context).remove()
        successor = await take_over(bench, context, await bench.executor.storage.set_aside(found, "kept"))
        assert (await run_shell(successor, "cat /etc/a /tmp/a /data/a")).split() == ["root", "tmp", "volume"]

    drive(tmp_path, script)


def test_kept_container_keeps_its_image_and_host_name_but_not_its_log(tmp_path: Path) -> None:
    store = load_image(tmp_path)
    context = lasting(in_container("sh", "-c", "echo started; exec sleep 600", stop_signal="SIGKILL"))

    async def script(bench: ProcessHarness) -> None:
        layer = await set_aside(bench, context, "rm /bin/ls")
        assert store.prune(loaded=True) == ((), 0)
        store.remove("app:1")
        task = await take_over(bench, context, layer)
        assert (await run_shell(task, "hostname; echo $HOSTNAME; test -e /bin/ls || echo gone")).split() == [
            context.id[:12],
            context.id[:12],
            "gone",
        ]
        await task.stop()
        assert await output_of(task) == "started"
        await task.remove()
        await bench.executor.storage.remove_kept(layer)
        store.collect_garbage()
        assert store.list_layers() == set()

    drive(tmp_path, script)


def test_only_a_task_whose_files_never_last_ignores_fsync_and_its_container_still_starts_again(tmp_path: Path) -> None:
    """The previous release has mounted every task in that way."""
    load_image(tmp_path)
    passing = in_container(*WAIT, stop_signal="SIGKILL")
    count = "grep ' / / ' /proc/self/mountinfo | grep -c volatile"

    async def script(bench: ProcessHarness) -> None:
        assert await run_shell(await bench.running(in_image()), count) == "0"
        layer = await set_aside(bench, passing, f"{count} > /was")
        assert (await run_shell(await take_over(bench, passing, layer), f"cat /was; {count}")).split() == ["1", "0"]

    drive(tmp_path, script)


def test_failed_preparation_keeps_the_container_for_the_next_attempt(tmp_path: Path) -> None:
    source = tmp_path.with_name(f"{tmp_path.name}-source")
    source.mkdir()
    load_image(tmp_path)
    context = in_image(mounts=(Mount(type=MountType.BIND, source=str(source), target="/source"),))

    async def script(bench: ProcessHarness) -> None:
        layer = await set_aside(bench, context, "echo 4711 > /orders")
        source.rmdir()
        task = bench.controller(successor_of(context, 2))
        await task.take_over(layer)
        with pytest.raises(TaskFault):
            await task.prepare()
        source.mkdir()
        await task.prepare()
        await task.start()
        assert await run_shell(task, "cat /orders") == "4711"

    drive(tmp_path, script)


@pytest.fixture
def disks() -> Iterator[Path]:
    """Return a path for `mount_disk` that tasks on the host's root can see."""
    base = Path(f"/opt/stackd-test-{os.getpid()}")
    yield base
    for path in base.iterdir():
        subprocess.run(["umount", path], check=True)
        path.rmdir()
    base.rmdir()


def mount_disk(path: Path) -> None:
    path.mkdir(parents=True)
    subprocess.run(["mount", "-t", "tmpfs", "tmpfs", path], check=True)


@pytest.mark.long
def test_files_on_another_filesystem_of_the_host_return_although_its_mounts_have_changed(tmp_path: Path, disks: Path) -> None:
    context = on_host()

    async def script(bench: ProcessHarness) -> None:
        mount_disk(disks / "second")
        layer = await set_aside(bench, context, f"echo 4711 > {disks}/second/orders")
        assert f"{disks}/second" in [overlay.target for overlay in layer.overlays]
        mount_disk(disks / "first")
        task = await take_over(bench, context, layer)
        assert await run_shell(task, f"cd {disks}; grep -r 4711") == "second/orders:4711"

    drive(tmp_path, script)


@pytest.mark.long
def test_link_that_an_earlier_task_has_left_does_not_redirect_a_mount(tmp_path: Path, disks: Path) -> None:
    elsewhere = tmp_path.with_name(f"{tmp_path.name}-elsewhere")
    (elsewhere / "disk").mkdir(parents=True)
    context = on_host()

    async def script(bench: ProcessHarness) -> None:
        layer = await set_aside(bench, context, f"ln -s {elsewhere} {disks}")
        mount_disk(disks / "disk")
        await take_over(bench, context, layer)
        assert str(disks / "disk") not in map(os.readlink, Path(layer.place).glob("*.target"))

    drive(tmp_path, script)


def test_container_in_memory_is_never_offered(tmp_path: Path) -> None:
    """An overlay can't be the upper layer of another, as for a daemon that itself runs in a container."""
    for name in ("lower", "upper", "work", "state"):
        (tmp_path / name).mkdir()
    options = ",".join(f"{name}dir={tmp_path / name}" for name in ("lower", "upper", "work"))
    subprocess.run(["mount", "-t", "overlay", "overlay", "-o", options, tmp_path / "state"], check=True)
    context = on_host()

    async def script(bench: ProcessHarness) -> None:
        assert await run_shell(await bench.running(context), "echo 4711 > /etc/orders; cat /etc/orders") == "4711"
        assert await find_layer(bench.executor, context) is None

    try:
        drive(tmp_path / "state", script)
    finally:
        subprocess.run(["umount", "--lazy", tmp_path / "state"], check=True)
