"""The copy into an added volume, on real directories."""

from __future__ import annotations

import errno
import os
import shutil
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from types import SimpleNamespace

import pytest
from msgspec.structs import replace

from stackd.agent.executor.storage import Overlay
from stackd.agent.volume_copy import transfer
from stackd.agent.volume_copy.directories import Directory
from stackd.agent.volume_copy.marks import CopyMark, CopyMarks, Step
from stackd.agent.volume_copy.routes import routes_of
from stackd.agent.volume_copy.transfer import ConflictError, Order, copy_once, finish_interrupted, note_start
from stackd.base.ids import TaskId
from stackd.base.time import Instant
from stackd.engine.state.values.layers import DataFolder
from stackd.spec.stack import Mount, MountType
from tests.support.builders.agent import a_spec

SQLITE = "SQLite format 3\0"
DATA = DataFolder(path="/data").with_databases(["/data/shop.db"])
FIRST = {"shop.db": f"{SQLITE}one", "shop.db-wal": "log", "files/a/1": "photo", "files/gone": "old"}
SECOND = {"shop.db": f"{SQLITE}one two", "files/a/1": "photo", "files/b/2": "new"}

_times = count(10**9)


def write(folder: Path, files: dict[str, str]) -> None:
    for name, content in files.items():
        path = folder / name
        path.parent.mkdir(parents=True, exist_ok=True)
        if not (path.exists() and path.read_text() == content):
            path.write_text(content)
            os.utime(path, (next(_times),) * 2)


def read(folder: Path) -> dict[str, str]:
    paths = (path.relative_to(folder) for path in folder.rglob("*") if path.is_file())
    return {str(path): (folder / path).read_text() for path in paths if not str(path).startswith(".stackd-")}


class Node:
    """An ended container, and a host folder or named volume. Each call is that of a daemon that has just started."""

    def __init__(self, path: Path, *, is_volume: bool = False) -> None:
        self.path = path
        self.upper = path / "upper"
        self.image = path / "image"
        self.root = path / "volume/_data"
        self.workspace = self.root.parent if is_volume else self.root
        self.root.mkdir(parents=True)
        self.folder = DATA
        self.targets = ["/data"]
        self.disposable: tuple[str, ...] = ()
        self.prepared_at = Instant(0)

    @property
    def marks(self) -> CopyMarks:
        return CopyMarks(self.path / "marks")

    def run_old_container(self, files: dict[str, str]) -> None:
        for name in read(self.upper / "data").keys() - files.keys():
            (self.upper / "data" / name).unlink()
        write(self.upper / "data", files)

    def copy(self, source: str = "t1", check: Callable[[], None] = lambda: None) -> None:
        spec = a_spec()
        mounts = tuple(Mount(type=MountType.VOLUME, source=f"v{n}", target=target) for n, target in enumerate(self.targets))
        spec = replace(spec, container=replace(spec.container, mounts=mounts))
        route = routes_of(self.folder, spec, (), self.disposable)[0]
        mark = CopyMark(
            key="key", root=str(self.root), workspace=str(self.workspace), source=TaskId(source), receiver=TaskId(f"{source}+")
        )
        overlay = Overlay(target="/", upper=str(self.upper), lowers=(str(self.image),))
        copy_once(Order(route, overlay, mark, self.prepared_at), self.marks, check)

    def end_start(self, *, is_serving: bool) -> None:
        note_start("key", self.marks, Instant(time.time_ns()), is_serving=is_serving)

    def set_aside(self) -> dict[str, str]:
        return {name: text for folder in self.workspace.glob(".stackd-replaced-*") for name, text in read(folder).items()}

    def staged(self) -> list[Path]:
        return [path for path in self.workspace.glob(".stackd-arriving-*/**/*") if path.is_file()]


@pytest.fixture
def node(tmp_path: Path) -> Node:
    return Node(tmp_path)


@pytest.fixture(autouse=True)
def without_syncs(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Directory, "sync", lambda self: None)
    monkeypatch.setattr(os, "fsync", lambda descriptor: None)


class Killed(BaseException):
    pass


class Faults:
    """Fails the file operation with a given number, and knows what a power cut would then undo in the volume."""

    def __init__(self, patch: pytest.MonkeyPatch, number: int, error: BaseException) -> None:
        self.left = number
        self._error = error
        self._unsynced: list[Callable[[], None]] = []
        self._rename = os.rename
        for name in ("mkdir", "open", "rename", "replace", "unlink", "rmdir", "fchown", "utime", "fsync"):
            patch.setattr(os, name, self._wrap(name, getattr(os, name)))
        patch.setattr(Directory, "sync", self._wrap("sync", lambda directory: self._unsynced.clear()))

    def _wrap(self, name: str, call: Callable) -> Callable:
        def wrapped(*arguments, **options):
            creates = name == "open" and arguments[1] & os.O_CREAT
            if name != "open" or creates:
                self.left -= 1
                if self.left == -1:
                    raise self._error
            result = call(*arguments, **options)
            if creates and "dir_fd" in options:
                path = Path(os.readlink(f"/proc/self/fd/{result}"))
                self._unsynced.append(lambda: path.write_text("") if path.exists() else None)
            elif name == "rename":
                old, new = (
                    Path(os.readlink(f"/proc/self/fd/{options[f'{end}_dir_fd']}"), arguments[0]) for end in ("src", "dst")
                )
                self._unsynced.append(lambda: self._rename(new, old))
            return result

        return wrapped

    def cut_power(self) -> None:
        for undo in reversed(self._unsynced):
            undo()


@pytest.mark.parametrize(
    ("fault", "is_second", "is_volume"),
    [("power cut", False, False), ("power cut", True, True), ("kill", True, False), ("error", True, False)],
)
def test_copy_is_all_or_nothing_whichever_step_fails(tmp_path: Path, fault: str, is_second: bool, is_volume: bool) -> None:
    steps = set()
    for number in count():
        node = Node(tmp_path / str(number), is_volume=is_volume)
        if is_second:
            node.run_old_container(FIRST)
            node.copy()
        before = read(node.root)
        node.run_old_container(SECOND)
        with pytest.MonkeyPatch.context() as patch, suppress(Killed, OSError):
            faults = Faults(patch, number, OSError(errno.EIO, "Input/output error") if fault == "error" else Killed())
            node.copy("t2")
        if fault == "power cut":
            faults.cut_power()
        steps.update(mark.step for mark in node.marks.all())

        finish_interrupted("key", node.marks)  # as before the start of any task with this volume
        is_recorded = any(mark.source == "t2" for mark in node.marks.all())
        assert read(node.root) == (SECOND if is_recorded else before)
        assert not node.staged()
        node.copy("t2")
        assert read(node.root) == SECOND
        assert node.set_aside() == {name: text for name, text in before.items() if name != "files/a/1"}
        if faults.left >= 0:
            break
    assert steps == set(Step)


def test_no_later_start_copies_again(node: Node) -> None:
    node.run_old_container(FIRST)
    node.copy()
    write(node.root, {"files/a/1": "edited"})
    (node.root / "files/gone").unlink()
    changed = read(node.root)
    node.copy()
    assert read(node.root) == changed
    node.end_start(is_serving=True)
    shutil.rmtree(node.root)
    node.root.mkdir()
    node.copy()
    assert read(node.root) == {}


def test_volume_that_was_deleted_before_any_task_served_is_filled_again(node: Node) -> None:
    node.run_old_container(FIRST)
    node.copy()
    shutil.rmtree(node.root)
    node.root.mkdir()
    node.copy()
    assert read(node.root) == FIRST


@pytest.mark.parametrize("has_served", [False, True])
def test_second_attempt_moves_aside_a_copy_that_only_a_start_has_written(node: Node, has_served: bool) -> None:
    node.run_old_container(FIRST)
    node.copy()
    write(node.root, {"shop.db": f"{SQLITE}migrated"})
    node.end_start(is_serving=has_served)
    write(node.root, {"shop.db-shm": "index of a reader", "files/own": "upload"})
    node.run_old_container(SECOND)
    node.copy("t2")
    assert read(node.root) == SECOND | {"files/own": "upload"}
    assert node.set_aside()["shop.db"] == f"{SQLITE}migrated"


@pytest.mark.parametrize("name", ["shop.db", "shop.db-wal"])
def test_database_that_a_serving_task_has_written_stays(node: Node, name: str) -> None:
    node.run_old_container(FIRST)
    node.copy()
    node.end_start(is_serving=True)
    write(node.root, {name: f"{SQLITE}one three", "files/a/1": "edited"})
    served = read(node.root)
    node.copy("t2")  # the old container has run again, without a write
    assert read(node.root) == served
    node.end_start(is_serving=False)
    node.run_old_container(SECOND)
    with pytest.raises(ConflictError):
        node.copy("t3")
    assert read(node.root) == served


def test_database_that_the_user_has_put_in_between_two_starts_stays(node: Node) -> None:
    node.run_old_container(FIRST)
    node.copy()
    node.end_start(is_serving=False)
    write(node.root, {"shop.db": f"{SQLITE}restored"})
    node.copy()
    node.end_start(is_serving=False)
    node.run_old_container(SECOND)
    with pytest.raises(ConflictError):
        node.copy("t2")


@pytest.mark.parametrize("choice", ["container", "volume"])
def test_user_chooses_between_two_databases(node: Node, choice: str) -> None:
    node.run_old_container(FIRST)
    write(node.root, {"shop.db": "restored", "shop.db-journal": "its journal"})
    with pytest.raises(ConflictError) as raised:
        node.copy()
    assert raised.value.files == ["shop.db", "shop.db-journal"]
    assert read(node.root) == {"shop.db": "restored", "shop.db-journal": "its journal"}
    if choice == "container":
        (node.root / "shop.db").unlink()
        node.copy()
        assert read(node.root) == FIRST
    else:
        node.disposable = ("/data/shop.db",)
        node.copy()
        assert read(node.root) == {
            "shop.db": "restored",
            "shop.db-journal": "its journal",
            "files/a/1": "photo",
            "files/gone": "old",
        }


def test_database_that_another_service_makes_during_the_copy_stays(node: Node) -> None:
    node.run_old_container(FIRST)
    with pytest.raises(OSError, match="another program"):
        node.copy(check=lambda: write(node.root, {"shop.db": f"{SQLITE}other"}))
    assert read(node.root) == {"shop.db": f"{SQLITE}other"}
    assert not node.staged()


def test_directories_of_two_servers_are_never_mixed(node: Node) -> None:
    node.folder = DataFolder(path="/data").with_databases(["/data"])
    node.run_old_container({"PG_VERSION": "17", "base/1": "orders", "postmaster.pid": "7"})
    (node.upper / "data/pg_notify").mkdir()
    (node.upper / "data").chmod(0o700)
    node.copy()
    assert read(node.root) == {"PG_VERSION": "17", "base/1": "orders"}
    assert (node.root / "pg_notify").is_dir()
    assert node.root.stat().st_mode & 0o777 == 0o700
    write(node.root, {"base/2": "made by the failed start"})
    node.end_start(is_serving=False)
    node.run_old_container({"PG_VERSION": "17", "base/1": "more orders"})
    node.copy("t2")
    assert read(node.root) == {"PG_VERSION": "17", "base/1": "more orders"}
    node.end_start(is_serving=True)
    write(node.root, {"base/3": "served"})
    node.run_old_container({"PG_VERSION": "17", "base/1": "even more orders"})
    with pytest.raises(ConflictError):
        node.copy("t3")


@pytest.mark.parametrize("is_new", [False, True])
def test_database_that_the_volume_has_from_the_image_gives_way(node: Node, is_new: bool) -> None:
    write(node.root, {"shop.db": f"{SQLITE}shipped"})
    if is_new:
        node.prepared_at = Instant(time.time_ns())
    else:
        shutil.copytree(node.root, node.image / "data")
    node.run_old_container(FIRST)
    node.copy()
    assert read(node.root) == FIRST


@pytest.mark.parametrize("named", [["/app/shop.db"], []])
def test_only_the_database_is_taken_from_beside_the_code(node: Node, named: list[str]) -> None:
    node.folder = replace(DataFolder(path="/app", has_program=True).with_databases(named), has_database=True)
    node.targets = ["/srv/data"]
    write(node.upper / "app", {"shop.db": SQLITE, "shop.db-wal": "log", "settings.py": "code", "tests/sample.db": SQLITE})
    node.copy()
    assert read(node.root) == {"shop.db": SQLITE, "shop.db-wal": "log"}


def test_folder_keeps_its_place_below_the_mount_without_what_an_inner_mount_hides(node: Node) -> None:
    node.folder = DataFolder(path="/data/site/uploads", has_uploads=True)
    node.targets = ["/data", "/data/site/uploads/inner"]
    node.run_old_container({"site/uploads/\udcff": "photo", "site/uploads/inner/1": "hidden", "other": "file"})
    (node.upper / "data/site/uploads/link").symlink_to("missing")
    os.mkfifo(node.upper / "data/site/uploads/pipe")
    node.copy()
    assert sorted(os.listdir(node.root / "site/uploads")) == ["link", "\udcff"]
    assert os.listdir(node.root) == ["site"]


def test_link_in_the_volume_is_not_followed(node: Node, tmp_path: Path) -> None:
    node.run_old_container(FIRST)
    (tmp_path / "host").mkdir()
    (node.root / "files").symlink_to(tmp_path / "host")
    with pytest.raises(NotADirectoryError):
        node.copy()
    assert not os.listdir(tmp_path / "host")


def test_copy_that_would_fill_the_disk_is_not_begun(node: Node, monkeypatch: pytest.MonkeyPatch) -> None:
    node.run_old_container(FIRST)
    os.truncate(node.upper / "data/shop.db", 2 * transfer.SMALL_COPY_BYTES)
    monkeypatch.setattr(shutil, "disk_usage", lambda path: SimpleNamespace(used=940 << 20, free=60 << 20))
    with pytest.raises(OSError, match="no room for another 32 MiB"):
        node.copy()
    assert not os.listdir(node.root)
