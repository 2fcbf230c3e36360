"""The look at a writable layer, on real directories."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from stackd.agent.executor.docker.storage import root_overlay
from stackd.agent.executor.overlays import parse_overlays
from stackd.agent.executor.storage import Overlay
from stackd.agent.layers.rules import MAX_FOLDERS
from stackd.agent.layers.scan import MAX_FOLDER_ENTRIES, Budget, Criteria, find_data
from stackd.base.time import Instant
from stackd.engine.state.values.layers import DataFolder

SQLITE = b"SQLite format 3\0"
PAST = Instant(0)
FUTURE = Instant(2**62)
SERVING = Criteria(PAST, PAST)
STARTING = Criteria(FUTURE, FUTURE)


class Container:
    def __init__(self, directory: Path) -> None:
        self.image = directory / "image"
        self.upper = directory / "upper"
        for name in ("app/main.py", "app/avatars/.gitkeep", "app/public/logo.png", "app/db/schema.rb", "var/lib/.keep"):
            write(self.image / name)

    def look(self, criteria: Criteria = SERVING, budget: Budget | None = None) -> tuple[DataFolder, ...]:
        return find_data([Overlay(target="/", upper=str(self.upper), lowers=(str(self.image),))], criteria, budget or Budget())


def write(path: Path, content: bytes = b"content") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


@pytest.fixture
def container(tmp_path: Path) -> Container:
    return Container(tmp_path)


@pytest.mark.parametrize(
    "name",
    [
        "tmp/upload",
        "app/__pycache__/main.cpython-311.pyc",
        "app/.next/server/page.html",
        "app/storage/framework/views/page.php",
        "app/error.log.1",
        "app/celerybeat-schedule.db",
        "etc/nginx/conf.d/default.conf",
        "root/.bash_history",
        "usr/bin/curl",
        "usr/local/openresty/nginx/proxy_temp/1",
        "var/lib/php/sessions/sess_1",
    ],
)
def test_usual_noise_is_no_data(container: Container, name: str) -> None:
    write(container.upper / name)
    assert container.look() == ()


@pytest.mark.parametrize(
    ("name", "folder", "has_program"),
    [
        ("app/avatars/ann/1.png", "/app/avatars", False),
        ("app/public/photos/2027/01/1.png", "/app/public/photos", False),
        ("app/blog/1.md", "/app/blog", False),
        ("var/lib/shop/orders/1", "/var/lib/shop", False),
        ("app/db/orders.json", "/app/db", True),
        ("orders.json", "/", True),
        ("app/public/new\nline/1", "/app/public", False),
        ("app/public/\udcff/1", "/app/public", False),
    ],
)
def test_file_counts_only_after_the_start_and_for_the_folder_to_mount(
    container: Container, name: str, folder: str, has_program: bool
) -> None:
    write(container.upper / name)
    assert container.look() == (DataFolder(path=folder, has_program=has_program, has_uploads="avatars" in name),)
    assert container.look(STARTING) == ()


def test_uploads_count_before_the_task_has_settled(container: Container) -> None:
    write(container.upper / "app/uploads/1")
    write(container.upper / "app/static/1")
    assert container.look(Criteria(PAST, FUTURE)) == (DataFolder(path="/app/uploads", has_uploads=True),)


def test_uploads_from_the_previous_task_count_at_any_age(container: Container) -> None:
    write(container.upper / "app/uploads/1")
    assert container.look(STARTING) == ()
    assert container.look(STARTING._replace(received=("/app/uploads",))) == (DataFolder(path="/app/uploads", has_uploads=True),)


@pytest.mark.parametrize(("name", "is_upload"), [("srv/static/uploads/1", True), ("srv/static/media/logo.svg", False)])
def test_output_of_a_bundler_is_no_upload(container: Container, name: str, is_upload: bool) -> None:
    write(container.upper / name)
    assert [folder.has_uploads for folder in container.look()] == [is_upload]


@pytest.mark.parametrize("header", [SQLITE, b"REDIS0010"])
def test_database_counts_from_the_start_and_before_other_folders(container: Container, header: bytes) -> None:
    write(container.upper / "state/main", header)
    for number in range(MAX_FOLDERS):
        write(container.upper / f"{number}/file")
    assert container.look(STARTING) == container.look()[:1] == (DataFolder(path="/state", has_database=True),)
    assert len(container.look()) == MAX_FOLDERS


def test_database_of_the_image_counts_only_once_it_is_written(container: Container) -> None:
    write(container.image / "state/main.db", SQLITE)
    shutil.copytree(container.image, container.upper)
    assert container.look() == ()
    write(container.upper / "state/main.db-wal")
    assert container.look() == (DataFolder(path="/state", has_database=True),)


def test_disposable_paths_hide_nothing_else(container: Container) -> None:
    for name in ("app/media/thumbs/1", "app/schedule.db"):
        write(container.upper / name, SQLITE)
    criteria = SERVING._replace(disposable=("/app/media/thumbs", "/app/schedule.db"))
    assert container.look(criteria) == ()
    write(container.upper / "app/media/thumbs-up/1")
    assert container.look(criteria) == (DataFolder(path="/app/media", has_uploads=True),)


def test_links_and_pipes_are_not_opened(container: Container, tmp_path: Path) -> None:
    write(tmp_path / "host/main.db", SQLITE)
    container.upper.mkdir()
    (container.upper / "folder").symlink_to(tmp_path / "host")
    (container.upper / "file").symlink_to(tmp_path / "host/main.db")
    os.mkfifo(container.upper / "pipe")
    assert container.look() == ()


def test_names_that_are_swapped_during_the_look_are_not_opened(container: Container, tmp_path: Path) -> None:
    class Swapping(Budget):
        def read(self, descriptor):
            for entry in list(super().read(descriptor)):
                entry.stat(follow_symlinks=False)  # the entry remembers it
                if (swap := swaps.pop(entry.name, None)) is not None:
                    (container.upper / entry.name).rename(tmp_path / entry.name)
                    swap(container.upper / entry.name)
                yield entry

    swaps = {
        "folder": lambda path: path.symlink_to(tmp_path / "folder"),
        "file": lambda path: path.symlink_to(tmp_path / "file"),
        "pipe": os.mkfifo,
    }
    for name in ("folder/main.db", "file", "pipe"):
        write(container.upper / name, SQLITE)
    assert container.look(STARTING, Swapping()) == ()
    assert not swaps


def test_look_ends_with_its_budget_of_which_one_folder_gets_only_a_part(container: Container) -> None:
    for number in range(MAX_FOLDER_ENTRIES + 100):
        write(container.upper / f"many/{number}", b"")
    write(container.upper / "state/deeper/main.db", SQLITE)
    assert container.look(budget=Budget(100)) == ()
    assert container.look(budget=Budget(MAX_FOLDER_ENTRIES + 50))


def test_shortened_directories_of_the_containerd_store_are_completed() -> None:
    line = rb"9 8 0:5 / / rw - overlay overlay rw,lowerdir=2/fs:1/fs,upperdir=/a\040b/3/fs,workdir=/a\040b/3/work"
    assert root_overlay(parse_overlays(line)) == Overlay(target="/", upper="/a b/3/fs", lowers=("/a b/2/fs", "/a b/1/fs"))
