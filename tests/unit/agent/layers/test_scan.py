"""The look at a writable layer, on real directories."""

from __future__ import annotations

import errno
import os
import shutil
import sqlite3
from contextlib import closing
from itertools import product
from pathlib import Path

import pytest

from stackd.agent.executor.docker.storage import root_overlay
from stackd.agent.executor.overlays import parse_overlays
from stackd.agent.executor.storage import Overlay
from stackd.agent.layers import scan
from stackd.agent.layers.rules import MAX_DATABASES, MAX_FOLDERS
from stackd.agent.layers.scan import MAX_FOLDER_ENTRIES, Budget, Criteria, find_data
from stackd.agent.layers.start_logs import StartLogs
from stackd.base.time import Instant
from stackd.engine.state.values.layers import DataFolder, without_disposable

SQLITE = b"SQLite format 3\0"
PAST = Instant(0)
FUTURE = Instant(2**62)
SERVING = Criteria(PAST, PAST, PAST)
STARTING = Criteria(FUTURE, FUTURE, FUTURE)
UPLOADS = DataFolder(path="/app/uploads", has_uploads=True)


class Container:
    def __init__(self, directory: Path) -> None:
        self.image = directory / "image"
        self.upper = directory / "upper"
        for name in ("app/main.py", "app/avatars/.gitkeep", "app/public/logo.png", "app/db/schema.rb", "var/lib/.keep"):
            write(self.image / name)

    def look(self, criteria: Criteria = SERVING, budget: Budget | None = None) -> tuple[DataFolder, ...]:
        overlay = Overlay(target="/", upper=str(self.upper), lowers=(str(self.image),))
        return find_data([overlay], criteria, budget or Budget()).folders


def write(path: Path, content: bytes = b"content") -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)


def databases(folder: str, *paths: str) -> DataFolder:
    return DataFolder(path=folder, has_program=folder == "/app").with_databases(paths)


def become_ready(container: Container) -> Criteria:
    """Return the criteria of a task that is ready from now on. The clock of files moves in steps of milliseconds."""
    clock = container.image.with_name("clock")
    clock.touch()
    moment = Instant(clock.stat().st_ctime_ns)
    while clock.stat().st_ctime_ns == moment:
        clock.touch()
    return Criteria(moment, FUTURE, moment)


def connect(path: Path, script: str) -> closing[sqlite3.Connection]:
    path.parent.mkdir(parents=True, exist_ok=True)
    connection = sqlite3.connect(path, isolation_level=None)
    connection.executescript(script)
    return closing(connection)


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
    assert container.look(Criteria(PAST, FUTURE, FUTURE)) == (UPLOADS,)


@pytest.mark.parametrize(
    ("name", "known"),
    [
        ("app/uploads/1", UPLOADS),
        ("app/blog/1.md", DataFolder(path="/app/blog")),
        ("state/main.db", databases("/state", "/state/main.db")),
        ("state/PG_VERSION", databases("/state", "/state")),
    ],
)
def test_finding_of_an_earlier_start_lasts_while_its_file_exists(container: Container, name: str, known: DataFolder) -> None:
    write(container.upper / name, SQLITE if known.has_database else b"content")
    write(container.upper / "app/scratch.db", SQLITE)
    assert container.look(STARTING) == ()
    assert container.look(STARTING._replace(known=(known,))) == (known,)
    (container.upper / name).unlink()
    assert container.look(STARTING._replace(known=(known,))) == ()


def test_database_that_the_previous_release_has_found_gets_its_name(container: Container) -> None:
    write(container.upper / "state/main.db", SQLITE)
    known = (DataFolder(path="/state", has_database=True),)
    assert container.look(STARTING._replace(known=known)) == (databases("/state", "/state/main.db"),)


@pytest.mark.parametrize(("name", "is_upload"), [("srv/static/uploads/1", True), ("srv/static/media/logo.svg", False)])
def test_output_of_a_bundler_is_no_upload(container: Container, name: str, is_upload: bool) -> None:
    write(container.upper / name)
    assert [folder.has_uploads for folder in container.look()] == [is_upload]


@pytest.mark.parametrize("header", [SQLITE, b"REDIS0010"])
def test_database_counts_once_it_is_written_and_before_other_folders(container: Container, header: bytes) -> None:
    write(container.upper / "state/main", header)
    for number in range(MAX_FOLDERS):
        write(container.upper / f"{number}/file")
    assert container.look(STARTING) == ()
    assert container.look()[0] == databases("/state", "/state/main")
    assert len(container.look()) == MAX_FOLDERS


@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_scratch_database_is_no_data_until_it_is_written_after_the_start(container: Container, mode: str) -> None:
    with connect(container.upper / "app/index.db", f"pragma journal_mode={mode}; create table words (word)") as connection:
        ready = become_ready(container)
        connection.execute("select * from words").fetchall()
        assert container.look(ready) == ()
        connection.execute("insert into words values ('tea')")
        assert container.look(ready) == (databases("/app", "/app/index.db"),)


@pytest.mark.parametrize("mode", ["delete", "wal"])
def test_database_of_the_image_is_no_data_while_it_is_only_opened(container: Container, mode: str) -> None:
    with connect(container.image / "state/main.db", "create table prices (price); insert into prices values (10)"):
        os.utime(container.image / "state/main.db", (0, 0))
    shutil.copytree(container.image, container.upper)
    with connect(container.upper / "state/main.db", f"pragma journal_mode={mode}; select * from prices") as connection:
        assert container.look() == ()
        connection.execute("update prices set price = 12")
        assert container.look() == (databases("/state", "/state/main.db"),)
    assert container.look() == (databases("/state", "/state/main.db"),)


@pytest.mark.parametrize("written", ["never", "before", "after"])
def test_closing_a_scratch_database_is_no_write(container: Container, written: str) -> None:
    path = container.upper / "app/index.db"
    with connect(path, "pragma journal_mode=wal; create table words (word)") as connection:
        ready = become_ready(container)._replace(start_logs=StartLogs())
        assert container.look(ready) == ()
        if written == "before":
            connection.execute("insert into words values ('tea')")
    become_ready(container)
    if written == "after":
        connect(path, "insert into words values ('tea')").thing.close()
    assert bool(container.look(ready)) == (written != "never")


def test_directory_of_a_server_is_one_database_that_any_write_makes_data(container: Container) -> None:
    for name in ("PG_VERSION", "base/1/PG_VERSION", "base/1/1259", "pg_wal/0001"):
        write(container.upper / "var/lib/pg/data" / name)
    ready = become_ready(container)
    assert container.look(ready) == ()
    write(container.upper / "var/lib/pg/data/pg_wal/0001")
    assert container.look(ready) == (databases("/var/lib/pg", "/var/lib/pg/data"),)
    assert container.look(ready._replace(disposable=("/var/lib/pg/data",))) == ()


def test_each_database_of_a_folder_needs_its_own_answer(container: Container) -> None:
    for name in ("cache.db", "cache.db-wal", "shop.db"):
        write(container.upper / "app" / name, SQLITE)
    found = container.look()
    assert found == (databases("/app", "/app/cache.db", "/app/shop.db"),)
    for disposable, left in (
        (("/app/cache.db",), (databases("/app", "/app/shop.db"),)),
        (("/app/cache.db", "/app/shop.db"), ()),
    ):
        assert container.look(SERVING._replace(disposable=disposable, known=found)) == left
        assert without_disposable(found, disposable) == left


def test_disposable_database_leaves_the_uploads_beside_it(container: Container) -> None:
    write(container.upper / "app/uploads/index.db", SQLITE)
    write(container.upper / "app/uploads/photo")
    disposable = ("/app/uploads/index.db",)
    assert container.look(SERVING._replace(disposable=disposable)) == (UPLOADS,)
    assert without_disposable(container.look(), disposable) == (UPLOADS,)


def test_many_or_unprintable_databases_are_named_by_their_directory(container: Container) -> None:
    for number in range(MAX_DATABASES + 3):
        write(container.upper / f"state/tenants/{number}.db", SQLITE)
    write(container.upper / "other/new\nline.db", SQLITE)
    assert container.look() == (databases("/other", "/other"), databases("/state", "/state/tenants"))


@pytest.mark.parametrize("top", ["uploads", "blobs"])
def test_files_in_hashed_folders_are_found_before_all_folders_are_read(container: Container, top: str) -> None:
    for first, second in product(range(20), repeat=2):
        write(container.upper / f"app/{top}/{first}/{second}/photo")
    budget = Budget(100)
    assert [folder.path for folder in container.look(budget=budget)] == [f"/app/{top}"]
    assert budget.is_spent == (top != "uploads")


@pytest.mark.parametrize("gap", ["budget", "large folder", "error", "no layer"])
def test_incomplete_look_removes_no_finding(container: Container, monkeypatch: pytest.MonkeyPatch, gap: str) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EIO, "Input/output error")

    write(container.upper / "state/main.db", SQLITE)
    criteria = SERVING._replace(known=(UPLOADS,))
    assert UPLOADS not in container.look(criteria)
    if gap == "large folder":
        monkeypatch.setattr(scan, "MAX_FOLDER_ENTRIES", 1)
    elif gap == "error":
        monkeypatch.setattr(os, "read", fail)
    elif gap == "no layer":
        shutil.rmtree(container.upper)
    entries = 1 if gap == "budget" else 100
    assert UPLOADS in container.look(criteria, Budget(entries))
    assert UPLOADS not in container.look(criteria._replace(disposable=("/app/uploads",)), Budget(entries))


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
    assert container.look(SERVING._replace(settled_at=FUTURE), Swapping()) == ()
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
