"""Behaviour that differs between restic versions. `make test-current` runs these tests with a current restic."""

from __future__ import annotations

import asyncio
import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from stackd.backup.repository import Repository
from stackd.backup.restic import Restic
from stackd.base.errors import StackdError
from tests.support.hosts.node import poll_until

pytestmark = pytest.mark.needs("restic")

SIZE = 16 << 20


async def back_up_and_restore(folder: Path) -> None:
    with Restic(Repository(location=str(folder / "repository"), password="test"), None) as restic:
        await restic.open()
        made = await restic.back_up(folder / "data", "data", ())
        assert [snapshot.id for snapshot in await restic.snapshots("data")] == [made.snapshot]
        await restic.restore(made.snapshot, folder / "restored")


def test_snapshot_is_listed_under_the_reported_id_and_restored_with_its_holes(tmp_path: Path) -> None:
    (tmp_path / "data").mkdir()
    with open(tmp_path / "data/index", "wb") as file:
        file.truncate(SIZE)
    asyncio.run(back_up_and_restore(tmp_path))
    restored = (tmp_path / "restored/data/index").stat()
    assert restored.st_size == SIZE
    if not subprocess.check_output(["restic", "version"]).startswith(b"restic 0.14."):
        assert restored.st_blocks * 512 < SIZE // 4


def test_restic_gets_the_daemons_proxy_settings(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    program = tmp_path / "restic"
    program.write_text(f'#!/bin/sh\necho "$HTTPS_PROXY $NO_PROXY $OTHER" >{tmp_path}/seen\n')
    program.chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    for name, value in {"HTTPS_PROXY": "http://proxy:3128", "NO_PROXY": "nas", "OTHER": "private"}.items():
        monkeypatch.setenv(name, value)
    with Restic(Repository(location=str(tmp_path), password="test"), None) as restic:
        asyncio.run(restic.open())
    assert (tmp_path / "seen").read_text().split() == ["http://proxy:3128", "nas"]


BACK_UP_AND_DIE = """
import asyncio, os, pathlib
from stackd.backup.repository import Repository
from stackd.backup.restic import Restic

def die(_share):
    assert os.listdir("repository/locks")
    os._exit(9)

with Restic(Repository(location=os.path.abspath("repository"), password="test"), None) as restic:
    asyncio.run(restic.open())
    asyncio.run(restic.back_up(pathlib.Path("data").absolute(), "data", (), on_progress=die))
"""


def test_restic_releases_its_lock_when_the_daemon_dies(tmp_path):
    (tmp_path / "data").mkdir()
    with open(tmp_path / "data/holes", "wb") as file:
        file.truncate(20 << 30)
    assert subprocess.run([sys.executable, "-c", BACK_UP_AND_DIE], cwd=tmp_path, check=False).returncode == 9
    poll_until(lambda: not os.listdir(tmp_path / "repository/locks"), "the lock is gone", 20, str)


OPEN = """
import asyncio
from stackd.backup.repository import Repository
from stackd.backup.restic import Restic

with Restic(Repository(location="/repository", password="test"), None) as restic:
    asyncio.run(restic.open())
"""

LATE_SETPRIV = """#!/bin/sh
# The daemon dies before setpriv has asked for a signal at its death.
kill -KILL $PPID
while [ ! -e daemon-is-gone ]; do sleep 0.05; done
{setpriv} "$@"
touch ended
"""


def test_restic_does_not_start_if_the_daemon_has_died_meanwhile(tmp_path):
    """Its snapshot would count as consistent, although the paused tasks resume when the daemon is back."""
    programs = {"setpriv": LATE_SETPRIV.format(setpriv=shutil.which("setpriv")), "restic": "#!/bin/sh\ntouch started\n"}
    for name, text in programs.items():
        (tmp_path / name).write_text(text)
        (tmp_path / name).chmod(0o755)
    environment = {**os.environ, "PATH": f"{tmp_path}:{os.environ['PATH']}"}
    daemon = subprocess.run([sys.executable, "-c", OPEN], cwd=tmp_path, env=environment, check=False)
    (tmp_path / "daemon-is-gone").touch()
    assert daemon.returncode == -signal.SIGKILL
    poll_until((tmp_path / "ended").exists, "the command has ended", 20, str)
    assert not (tmp_path / "started").exists()


def test_names_of_folders_and_snapshots_never_become_options(tmp_path):
    folder = tmp_path / "--dry-run"
    folder.mkdir()
    (folder / "row").write_text("kept")

    async def scenario(restic):
        await restic.open()
        made = await restic.back_up(folder, "--help", ["--help"])
        with suppress(StackdError):  # versions of restic differ on whether an unknown snapshot is an error
            await restic.forget("--dry-run", (await restic.back_up(folder, "--help", ())).snapshot)
        assert [snapshot.id for snapshot in await restic.snapshots("--help")] == [made.snapshot]
        with pytest.raises(StackdError):
            await restic.restore("--help", tmp_path / "nothing")
        await restic.restore(made.snapshot, tmp_path / "restored")

    with Restic(Repository(location=str(tmp_path / "repository"), password="test"), None) as restic:
        asyncio.run(scenario(restic))
    assert (tmp_path / "restored/--dry-run/row").read_text() == "kept"
