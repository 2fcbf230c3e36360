"""The files that are deleted from a stopped container's layer before it starts again."""

from __future__ import annotations

import os
import stat
from pathlib import Path

import pytest

from stackd.agent.executor.storage import Layer, Overlay
from stackd.agent.layers.stale_files import THOROUGH, Limits, delete_pid_files, empty_temporary_folders


def a_layer(upper: Path, *names: str, target: str = "/") -> Layer:
    for name in names:
        (upper / name).parent.mkdir(parents=True, exist_ok=True)
        (upper / name).write_text("1\n")
    return Layer(place=str(upper), overlays=(Overlay(target=target, upper=str(upper), lowers=()),))


def files_in(folder: Path) -> set[str]:
    return {str(path.relative_to(folder)) for path in folder.rglob("*") if not path.is_dir()}


def test_only_small_regular_pid_files_are_deleted(tmp_path: Path) -> None:
    layer = a_layer(tmp_path, "run/app.pid", "app/tmp/pids/server.pid", "app/pid", "app/folder.pid/note", "tmp/session")
    (tmp_path / "app/drawing.pid").write_bytes(bytes(1000))
    os.mkfifo(tmp_path / "app/pipe.pid")
    delete_pid_files(layer)
    assert files_in(tmp_path) == {"app/pid", "app/folder.pid/note", "tmp/session", "app/drawing.pid", "app/pipe.pid"}


def test_no_link_is_followed(tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    a_layer(outside, "host.pid", "file")
    layer = a_layer(tmp_path / "upper", "tmp/session")
    for name in ("run", "data", "tmp/link"):
        (tmp_path / "upper" / name).symlink_to(outside)
    (tmp_path / "upper/link.pid").symlink_to(outside / "host.pid")
    delete_pid_files(layer, THOROUGH)
    empty_temporary_folders(layer)
    assert files_in(outside) == {"host.pid", "file"}
    assert not os.listdir(tmp_path / "upper/tmp")


def test_many_uploads_hide_no_usual_place(tmp_path: Path) -> None:
    usual = ("run/nginx/nginx.pid", "var/run/app.pid", "tmp/a.pid", "app/tmp/pids/server.pid", "srv/worker.pid")
    uploads = [f"{folder}/{number}.jpg" for folder in ("app", "data", "media", "uploads") for number in range(150)]
    delete_pid_files(a_layer(tmp_path, *usual, *uploads), Limits(entries=200, folder_entries=100, seconds=60))
    assert files_in(tmp_path) == set(uploads)


def test_temporary_folders_lose_files_and_locks_and_keep_their_folders(tmp_path: Path) -> None:
    layer = a_layer(tmp_path, "tmp/.X99-lock", "tmp/job.lock/owner", "run/mysqld/socket", "app/tmp/upload", "var/tmp/file")
    empty_temporary_folders(layer)
    assert files_in(tmp_path) == {"app/tmp/upload", "var/tmp/file"}
    assert not os.listdir(tmp_path / "tmp")
    assert (tmp_path / "run/mysqld").is_dir()


def test_temporary_folders_are_found_outside_the_root_overlay(tmp_path: Path) -> None:
    run = a_layer(tmp_path / "0", "lock", target="/run").overlays
    srv = a_layer(tmp_path / "1", "tmp/upload", target="/srv").overlays
    a_layer(tmp_path / "tmp", "session")
    empty_temporary_folders(Layer(place=str(tmp_path), overlays=run + srv, temporary=(str(tmp_path / "tmp"),)))
    assert files_in(tmp_path) == {"1/tmp/upload"}


def test_deleted_files_of_the_image_stay_deleted(tmp_path: Path) -> None:
    layer = a_layer(tmp_path, "run/socket")
    try:
        os.mknod(tmp_path / "run/image.pid", stat.S_IFCHR, 0)
    except PermissionError:
        pytest.skip("this kernel lets only root create overlayfs's marks")
    delete_pid_files(layer)
    empty_temporary_folders(layer)
    assert files_in(tmp_path) == {"run/image.pid"}
