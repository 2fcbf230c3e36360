"""Failed backups and restores must resume tasks, leave no partial volume and report the cause. Uses real restic and fake
tasks.
"""

from __future__ import annotations

import asyncio
import os
import signal
import subprocess
import time
from collections.abc import AsyncGenerator
from contextlib import asynccontextmanager
from pathlib import Path
from unittest.mock import patch

import pytest

from stackd.api.agent.volumes import BackUp, Restore
from stackd.backup.repository import Repository
from stackd.backup.restic import Restic, SnapshotResult
from stackd.backup.snapshots import restorable_snapshots
from stackd.base.errors import StackdError
from tests.integration.backup.volume_backup_runner_support import FakeNode, ignore_progress, run_scenario
from tests.support.simulator.loop import run as in_virtual_time

pytestmark = pytest.mark.needs("restic")

DATA = BackUp(volume="data", label="data")


def test_backup_does_not_pause_tasks_if_the_repository_is_missing_or_the_pre_command_fails(tmp_path: Path) -> None:
    async def scenario(node: FakeNode, restic: Restic, folder: Path) -> None:
        with pytest.raises(StackdError) as away:
            await node.keeper.back_up(restic, DATA, ignore_progress)
        assert away.value.code == "backup.repository.missing"
        await restic.open()
        node.exit_code = 3
        with pytest.raises(StackdError, match="exited with code 3: no such database"):
            await node.keeper.back_up(restic, BackUp(volume="data", label="data", before="dump"), ignore_progress)
        assert (node.paused, await restic.snapshots("data")) == (0, ())

    run_scenario(tmp_path, scenario)


def test_backup_keeps_tasks_paused_for_at_most_one_minute(tmp_path: Path) -> None:
    class Slow(Restic):
        """Fake restic that always finds changes, and takes an hour while the service is paused."""

        async def back_up(self, *what: object, low_priority: bool = False, **how: object) -> SnapshotResult:
            await asyncio.sleep(1 if low_priority else 3600)
            return SnapshotResult(snapshot="a", size_bytes=1, added_bytes=1, changed=True)

    async def scenario() -> None:
        node, loop = FakeNode(tmp_path), asyncio.get_running_loop()
        await node.volume_folder("data", make=True)
        begun = loop.time()
        with pytest.raises(StackdError) as late:
            await node.keeper.back_up(Slow(Repository(location="/nowhere"), None), DATA, ignore_progress)
        assert (late.value.code, round(loop.time() - begun)) == ("backup.held_too_long", 61)
        assert (node.paused, node.is_paused) == (1, False)

    in_virtual_time(scenario())


def test_interrupted_restore_leaves_the_volume_unchanged(tmp_path: Path) -> None:
    class BreaksOff(Restic):
        async def restore(self, snapshot: str, target: Path) -> None:
            await super().restore(snapshot, target)
            raise StackdError("backup.repository.failed", "connection reset by peer")

    async def scenario(node: FakeNode, restic: Restic, folder: Path) -> None:
        await restic.open()
        made = await node.keeper.back_up(restic, DATA, ignore_progress)
        (folder / "table").write_text("two")
        with (
            BreaksOff(Repository(location=f"{tmp_path}/repository", password="x"), None) as broken,
            pytest.raises(StackdError, match="reset by peer"),
        ):
            await node.keeper.restore(broken, Restore(snapshot=made.snapshot, into="before", over="data"), ignore_progress)
        assert (node.names(), node.stopped, (folder / "table").read_text()) == (["data"], 0, "two")

    run_scenario(tmp_path, scenario)


def test_backup_pauses_tasks_only_if_the_volume_changed_and_restore_is_atomic(tmp_path: Path) -> None:
    async def scenario(node: FakeNode, restic: Restic, folder: Path) -> None:
        await restic.open()
        first = await node.keeper.back_up(restic, DATA, ignore_progress)
        again = BackUp(volume="data", label="data", parent=first.snapshot)
        assert (await node.keeper.back_up(restic, again, ignore_progress)).held_ns == 0
        assert node.paused == 1, "nothing had changed"
        assert len(restorable_snapshots(await restic.snapshots("data"))) == 2
        (folder / "table").write_text("two")

        with pytest.raises(StackdError):
            await node.keeper.restore(restic, Restore(snapshot="nothing", into="before", over="data"), ignore_progress)
        assert (node.names(), node.stopped, (folder / "table").read_text()) == (["data"], 0, "two")
        order = Restore(snapshot=first.snapshot, into="before", over="data")
        assert await node.keeper.restore(restic, order, ignore_progress) == (first.size_bytes, True)
        assert ((folder / "table").read_text(), node.stopped) == ("one", 1)
        assert (tmp_path / "volumes/before/_data/table").read_text() == "two"
        with pytest.raises(StackdError) as there:
            await node.keeper.restore(restic, Restore(snapshot=first.snapshot, into="before"), ignore_progress)
        assert there.value.code == "backup.volume.exists"
        assert "`stackd volume rm before`" in there.value.hint

    run_scenario(tmp_path, scenario)


def test_backup_waits_for_a_locked_repository(tmp_path: Path) -> None:
    environment = {**os.environ, "RESTIC_REPOSITORY": f"{tmp_path}/repository", "RESTIC_PASSWORD": "x"}

    def is_locked() -> bool:
        return any("tmp" not in path.name for path in (tmp_path / "repository/locks").iterdir())

    def lock() -> subprocess.Popen[bytes]:
        """Start `restic prune` and stop it with SIGSTOP while it holds the repository lock."""
        while True:
            other = subprocess.Popen(["restic", "--no-cache", "prune"], env=environment, stdout=subprocess.DEVNULL)
            while other.poll() is None and not is_locked():
                time.sleep(0.001)
            other.send_signal(signal.SIGSTOP)
            if other.poll() is None and is_locked():
                return other
            other.send_signal(signal.SIGCONT)
            other.wait()

    async def scenario(node: FakeNode, restic: Restic, folder: Path) -> None:
        await restic.open()
        other = lock()
        try:
            with pytest.raises(StackdError) as locked:
                await restic.forget("latest")
            assert locked.value.code == "backup.repository.locked"
            assert await restic.snapshots("data") == (), "listing snapshots needs no lock"
            asyncio.get_running_loop().call_later(2, other.send_signal, signal.SIGCONT)
            made = await node.keeper.back_up(restic, DATA, ignore_progress)
        finally:
            other.kill()
            other.wait()
        assert [one.id for one in await restic.snapshots("data")] == [made.snapshot]

    run_scenario(tmp_path, scenario)


def test_volume_restore_cleans_up_a_partial_restore_and_keeps_old_data_if_interrupted_after_the_swap(tmp_path: Path) -> None:
    @asynccontextmanager
    async def interrupted(volume: str) -> AsyncGenerator[None]:
        yield
        raise StackdError("backup.failed", "interrupted")

    async def scenario(node: FakeNode, restic: Restic, folder: Path) -> None:
        await restic.open()
        made = await node.keeper.back_up(restic, DATA, ignore_progress)
        (folder / "table").write_text("two")
        await node.wait_unused("data")
        for name in ("_data", ".restoring/_data"):
            (tmp_path / "volumes/before" / name).mkdir(parents=True)
        node.lock_volume = interrupted  # type: ignore[method-assign]
        with pytest.raises(StackdError, match="interrupted"):
            await node.keeper.restore(restic, Restore(snapshot=made.snapshot, into="before", over="data"), ignore_progress)
        assert ((folder / "table").read_text(), (tmp_path / "volumes/before/_data/table").read_text()) == ("one", "two")

    run_scenario(tmp_path, scenario)


def test_tasks_continue_when_the_target_hangs_during_their_pause(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(node: FakeNode, restic: Restic, folder: Path) -> None:
        async def pause_and_hang() -> None:
            node.is_paused = True
            key.rename(tmp_path / "key")
            os.mkfifo(key)  # opening it blocks

        await restic.open()
        (key,) = (tmp_path / "repository/keys").iterdir()
        monkeypatch.setattr(node, "pause", pause_and_hang)
        with pytest.raises(StackdError, match="made no progress for 5 s"):
            await node.keeper.back_up(restic, DATA, ignore_progress)
        assert not node.is_paused
        (tmp_path / "key").rename(key)
        assert not restorable_snapshots(await restic.snapshots("data"))

    run_scenario(tmp_path, scenario)


@pytest.mark.parametrize("before", ["", "dump"])
def test_volumes_that_are_backed_up_together_share_one_pause_or_command(tmp_path: Path, before: str) -> None:
    async def scenario(node: FakeNode, restic: Restic, folder: Path) -> None:
        await restic.open()
        (await node.volume_folder("log", make=True)).joinpath("entries").write_text("entry")
        orders = [BackUp(volume=name, label=name, before=before) for name in ("data", "log")]
        reads, back_up = [], restic.back_up

        async def watched(folder, label, *more, **options):
            reads.append((label, node.is_paused))
            return await back_up(folder, label, *more, **options)

        with patch.object(restic, "back_up", watched), patch.object(node, "run", wraps=node.run) as run:
            made = await node.keeper.back_up_together(restic, orders, ignore_progress)
        assert [one.size_bytes for one in made] == [len("one"), len("entry")]
        assert (node.paused, run.call_count) == ((0, 1) if before else (1, 0))
        assert reads == [("data", False), ("log", False), *([] if before else [("data", True), ("log", True)])]

    run_scenario(tmp_path, scenario)
