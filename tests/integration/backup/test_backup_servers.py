"""Backups to an SFTP server with key authentication, and to an S3 server."""

from __future__ import annotations

import asyncio
import random
import signal
import subprocess
from pathlib import Path

import pytest
from msgspec.structs import replace

from stackd.backup.repository import Repository, check_repository
from stackd.backup.restic import Restic
from stackd.backup.snapshots import CONSISTENT_TAG
from stackd.base.errors import StackdError
from tests.integration.backup.backup_servers_support import s3_server
from tests.support.servers.git import SSH_PORT, ssh_server


@pytest.mark.needs("root", "sshd", "restic")
def test_restic_backs_up_and_restores_a_volume_over_sftp(tmp_path: Path) -> None:
    volume, home = tmp_path / "volume/_data", tmp_path / "home"
    volume.mkdir(parents=True, mode=0o700)
    home.mkdir()
    (volume / "table").write_text("rows")

    async def scenario(repository: Repository) -> None:
        check_repository(repository)
        with Restic(repository, tmp_path / "cache") as restic:
            await restic.open()
            made = await restic.back_up(volume, "shop_data", (CONSISTENT_TAG,))
            await restic.restore(made.snapshot, tmp_path / "back")
        assert (tmp_path / "back/_data/table").read_text() == "rows"
        assert (tmp_path / "back/_data").stat().st_mode & 0o777 == 0o700
        unknown = replace(repository, ssh_key=(home / "stranger").read_text())
        with Restic(unknown, tmp_path / "cache") as restic, pytest.raises(StackdError):
            await restic.open()

    with ssh_server((), home):
        kind, key = (home / "host.pub").read_text().split()[:2]
        repository = Repository(
            location=f"sftp://root@127.0.0.1:{SSH_PORT}/{tmp_path}/backups",
            password="x",
            ssh_key=(home / "deploy").read_text(),
            known_hosts=f"[127.0.0.1]:{SSH_PORT} {kind} {key}\n",
        )
        asyncio.run(scenario(repository))


@pytest.mark.needs("restic", "s3")
def test_restic_backs_up_to_s3_and_times_out_when_the_server_hangs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    volume = tmp_path / "volume/_data"
    volume.mkdir(parents=True)
    (volume / "table").write_bytes(random.Random(1).randbytes(1 << 20))

    async def scenario(server: subprocess.Popen[str], location: str) -> None:
        keys = (("AWS_ACCESS_KEY_ID", "some-id"), ("AWS_SECRET_ACCESS_KEY", "some-key"))
        repository = Repository(location=location, password="x", variables=keys)
        check_repository(repository)
        with Restic(repository, tmp_path / "cache") as restic:
            await restic.open()
            made = await restic.back_up(volume, "shop_data", (CONSISTENT_TAG,))
            assert [one.id for one in await restic.snapshots("shop_data")] == [made.snapshot]
            await restic.restore(made.snapshot, tmp_path / "back")
            assert (tmp_path / "back/_data/table").read_bytes() == (volume / "table").read_bytes()
            wrong_key = replace(repository, variables=(("AWS_ACCESS_KEY_ID", "another"), keys[1]))
            with Restic(wrong_key, tmp_path / "cache") as other, pytest.raises(StackdError, match="Access Key"):
                await other.snapshots("shop_data")

            server.send_signal(signal.SIGSTOP)
            monkeypatch.setattr("stackd.backup.restic.OPEN_SECONDS", 1.0)
            monkeypatch.setattr("stackd.backup.restic.STALLED_SECONDS", 1.0)
            with pytest.raises(StackdError, match="made no progress for") as stalled:
                await restic.back_up(volume, "shop_data", (CONSISTENT_TAG,))
        with Restic(repository, tmp_path / "cache") as restic, pytest.raises(StackdError, match="did not respond") as silent:
            await restic.snapshots("shop_data")
        assert {stalled.value.code, silent.value.code} == {"backup.repository.failed"}
        server.kill()
        with Restic(repository, tmp_path / "cache") as restic, pytest.raises(StackdError) as unreachable:
            await restic.snapshots("shop_data")
        assert unreachable.value.code == "backup.repository.failed"

    with s3_server(tmp_path / "served") as (server, location):
        asyncio.run(scenario(server, location))
