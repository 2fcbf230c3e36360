"""Tests of `stackd backup target`, and of the `stackd volume` commands that use backup targets."""

from __future__ import annotations

import io
import json
from pathlib import Path

import pytest

from stackd.api.control.backups import (
    ADD_BACKUP_TARGET,
    BACK_UP_VOLUME,
    BACKUP_TARGETS,
    RESTORE_VOLUME,
    SNAPSHOTS,
    AddTargetRequest,
    BackupProgress,
    BackupRequest,
    BackupTargets,
    BackupTargetView,
    RestoredView,
    RestoreProgress,
    RestoreRequest,
    Snapshots,
    SnapshotView,
    TargetRequest,
)
from stackd.api.views import BackupView
from stackd.backup.repository import Repository
from tests.support.fakes.cli_runner import CliRunner

AT = "2026-05-01T11:55:00.000Z"
NAS = BackupTargetView(name="nas", location="/mnt/nas", credentials=("password",), changed_at=AT)
MADE = BackupView(
    volume="shop_data",
    node="east",
    target="nas",
    at=AT,
    snapshot="5f3a2b1c",
    size_bytes=384 * 1024**2,
    added_bytes=6 * 1024**2,
    held_seconds=1.84,
    failed_at=None,
    error="",
)


@pytest.fixture(autouse=True)
def _answers(stackd: CliRunner) -> None:
    restored = RestoredView(volume="shop_data", node="east", snapshot="5f3a2b1c", at=AT, kept="shop_data.before-5f3a2b1c")
    stackd.control.handlers |= {
        ADD_BACKUP_TARGET: lambda _: NAS,
        BACKUP_TARGETS: lambda _: BackupTargets(items=(NAS,)),
        BACK_UP_VOLUME: lambda _: [BackupProgress(step="reads the volume: 40%"), BackupProgress(backup=MADE)],
        SNAPSHOTS: lambda _: Snapshots(
            items=(SnapshotView(id="5f3a2b1c", volume="shop_data", target="nas", at=AT, node="east"),)
        ),
        RESTORE_VOLUME: lambda _: [RestoreProgress(step="restores"), RestoreProgress(restored=restored)],
    }


def test_backup_target_add_reads_the_password_from_stdin_or_a_file_and_never_prints_it(
    stackd: CliRunner, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    monkeypatch.setattr("sys.stdin", io.TextIOWrapper(io.BytesIO(b"s3 cret\n")))
    done = stackd("backup", "target", "add", "nas", "/mnt/nas")
    assert done.out == "nas: /mnt/nas (password)\n"
    file = tmp_path / "offsite.env"
    file.write_text("# keys\nexport AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=key\nRESTIC_PASSWORD='s3 cret'\n")
    assert stackd("backup", "target", "add", "offsite", "s3:https://s3.test/b", "--credentials", str(file)).code == 0
    keys = (("AWS_ACCESS_KEY_ID", "id"), ("AWS_SECRET_ACCESS_KEY", "key"))
    assert added(stackd) == [
        AddTargetRequest(name="nas", repository=Repository(location="/mnt/nas", password="s3 cret")),
        AddTargetRequest(
            name="offsite", repository=Repository(location="s3:https://s3.test/b", password="s3 cret", variables=keys)
        ),
    ]
    assert "s3 cret" not in repr(stackd.control.requests)
    file.write_text("RESTIC_PASSWORD=s3#cret\n")
    assert "ends at its #" in stackd("backup", "target", "add", "nas", "/mnt/nas", "--credentials", str(file)).err


def test_backup_target_add_for_s3_without_credentials_is_a_usage_error(stackd: CliRunner) -> None:
    assert stackd("backup", "target", "add", "offsite", "s3:https://s3.test/b").code == 64
    assert added(stackd) == []


def added(stackd: CliRunner) -> list[AddTargetRequest]:
    return [request for request in stackd.control.requests if isinstance(request, AddTargetRequest)]


def test_other_location_for_a_targets_name_asks_a_person_and_warns_a_script(
    stackd: CliRunner, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    (tmp_path / "keys").write_text("RESTIC_PASSWORD=a\n")
    command = ("backup", "target", "add", "nas", "--credentials", str(tmp_path / "keys"))
    assert "the backups in /mnt/nas stay there" in stackd(*command, "/mnt/other").err
    before = added(stackd)
    for module in ("stackd.cli.core.confirm", "stackd.cli.commands.volumes.backup"):
        monkeypatch.setattr(f"{module}.will_ask", lambda *_, **__: True)
    monkeypatch.setattr("click.confirm", lambda *_, **__: False)
    assert (stackd(*command, "/mnt/other").code, added(stackd)) == (3, before)
    assert stackd(*command, "/mnt/nas/").code == 0


def test_backup_target_ls_lists_targets_and_rm_removes_one(stackd: CliRunner) -> None:
    assert stackd("backup", "target", "ls").out == (
        "NAME   LOCATION   CREDENTIALS   CHANGED\nnas    /mnt/nas   password      5 minutes ago\n"
    )
    assert stackd("backup", "target", "rm", "nas").out == "nas\n"
    assert stackd.control.requests[-1] == TargetRequest(name="nas")


def test_volume_backup_prints_the_snapshot_id_and_how_long_the_service_was_paused(stackd: CliRunner) -> None:
    done = stackd("volume", "backup", "shop_data", "--to", "nas", "--stop")
    assert done.out == "shop_data: snapshot 5f3a2b1c in nas (384MiB, 6MiB new, paused for 1.8s)\n"
    assert stackd.control.requests == [BackupRequest(volume="shop_data", to="nas", stops=True)]
    assert json.loads(stackd("volume", "backup", "shop_data", "-o", "json").out)["held_seconds"] == 1.84
    assert stackd("volume", "backup", "shop_data", "--stop", "--before", "sync").code == 64


def test_volume_restore_says_where_the_previous_content_is_kept(stackd: CliRunner) -> None:
    assert stackd("volume", "snapshots", "shop_data", "-o", "name").out == "5f3a2b1c\n"
    done = stackd("volume", "restore", "shop_data", "--to", "west", "--snapshot", "5f3a")
    assert done.out == "shop_data on east: snapshot 5f3a2b1c, made 5 minutes ago\n"
    assert "`stackd volume rm shop_data.before-5f3a2b1c` to delete it" in done.err
    assert RestoreRequest(volume="shop_data", to="west", snapshot="5f3a") in stackd.control.requests
