from __future__ import annotations

import os
import time
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.trees.directory import RECENT_CHANGE_NS, DirectoryFiles, DirectoryTree
from stackd.spec.files import MAX_FILE_BYTES


def code_of(files: DirectoryFiles, path: str) -> str:
    with pytest.raises(StackdError) as caught:
        files.read(path)
    return caught.value.code


@pytest.fixture
def root(tmp_path: Path) -> Path:
    (tmp_path / "outside.env").write_text("SECRET=1")
    root = tmp_path / "source"
    (root / "shop").mkdir(parents=True)
    (root / "common.env").write_text("A=1")
    (root / "shop" / "web.env").write_text("B=2")
    return root


def test_stack_file_may_reference_files_anywhere_inside_the_gitops_directory(root: Path) -> None:
    files = DirectoryFiles(root, "shop")
    assert files.read("web.env") == b"B=2"
    assert files.read("./web.env") == b"B=2"
    assert files.read("../common.env") == b"A=1"


def test_base_of_relative_bind_mounts_is_the_stack_file_directory(root: Path) -> None:
    assert DirectoryFiles(root, "shop").directory == str(root / "shop")


@pytest.mark.parametrize("path", ["../../outside.env", "/etc/hostname", "link.env", "out/outside.env"])
def test_stack_file_cannot_reference_a_file_outside_the_gitops_directory(root: Path, path: str) -> None:
    (root / "shop" / "link.env").symlink_to(root.parent / "outside.env")
    (root / "shop" / "out").symlink_to(root.parent)
    assert code_of(DirectoryFiles(root, "shop"), path) == "spec.file.escapes"


def test_stack_file_cannot_reference_an_absolute_path_even_inside_the_gitops_directory(root: Path) -> None:
    assert code_of(DirectoryFiles(root, "shop"), str(root / "common.env")) == "spec.file.escapes"


def test_file_referenced_by_a_stack_may_be_a_symlink_within_the_gitops_directory(root: Path) -> None:
    (root / "shop" / "link.env").symlink_to("../common.env")
    assert DirectoryFiles(root, "shop").read("link.env") == b"A=1"


def test_symlinked_stack_directory_may_contain_its_referenced_files(root: Path) -> None:
    elsewhere = root.parent / "elsewhere"
    elsewhere.mkdir()
    (elsewhere / "x.env").write_text("X=1")
    (root / "linked").symlink_to(elsewhere)
    files = DirectoryFiles(root, "linked")
    assert files.read("x.env") == b"X=1"
    assert code_of(files, "../outside.env") == "spec.file.escapes"


def test_stack_file_may_reference_any_path_when_not_confined_to_its_directory(root: Path) -> None:
    files = DirectoryFiles(root, "shop", confined=False)
    assert files.read("../../outside.env") == b"SECRET=1"
    assert files.read(str(root.parent / "outside.env")) == b"SECRET=1"


def test_reading_a_missing_or_non_regular_file_for_a_stack_fails_without_blocking(root: Path) -> None:
    os.mkfifo(root / "pipe")
    files = DirectoryFiles(root)
    assert code_of(files, "nothing") == "spec.file.missing"
    assert code_of(files, "common.env/x") == "spec.file.missing"
    assert code_of(files, "shop") == "spec.file.missing"
    assert code_of(files, "pipe") == "spec.file.missing"
    assert code_of(files, "a\0b") == "spec.file.missing"


def test_reading_a_file_for_a_stack_stops_at_the_size_limit(root: Path) -> None:
    with (root / "huge").open("wb") as file:
        file.truncate(1 << 40)  # a sparse file that would take very long to read in full
    assert code_of(DirectoryFiles(root), "huge") == "spec.file.too_large"
    (root / "full").write_bytes(b"x" * MAX_FILE_BYTES)
    assert len(DirectoryFiles(root).read("full")) == MAX_FILE_BYTES


def test_recently_modified_file_has_no_cache_fingerprint_so_it_is_read_again(
    root: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    files = DirectoryFiles(root)
    written = (root / "common.env").stat().st_ctime_ns
    monkeypatch.setattr(time, "time_ns", lambda: written + RECENT_CHANGE_NS - 1)
    assert files.fingerprint("common.env") is None
    monkeypatch.setattr(time, "time_ns", lambda: written + RECENT_CHANGE_NS)
    settled = files.fingerprint("common.env")
    assert settled is not None
    assert files.fingerprint("common.env") == settled
    assert files.fingerprint("nothing") == files.fingerprint("nothing2")


def test_directory_walk_follows_symlinks_but_visits_each_directory_once(root: Path) -> None:
    elsewhere = root.parent / "elsewhere"
    elsewhere.mkdir()
    for path in (root / "a.yaml", root / "shop" / "stack.yaml", elsewhere / "stack.yml", root / "readme.md"):
        path.write_text("services: {}")
    (root / "alias").symlink_to("shop")
    (root / "loop").symlink_to(".")
    (root / "linked").symlink_to(elsewhere)
    (root / "b.yaml").symlink_to(elsewhere / "stack.yml")
    (root / "dangling.yaml").symlink_to("nowhere")
    tree = DirectoryTree(root)
    assert sorted(tree.paths()) == ["a.yaml", "b.yaml", "dangling.yaml", "linked/stack.yml", "shop/stack.yaml"]
    assert str(elsewhere) in tree.linked_folders


def test_directory_walk_records_a_broken_symlink(root: Path) -> None:
    (root / "blog").symlink_to("/nowhere/blog")
    (root / "notes").symlink_to("common.env")
    tree = DirectoryTree(root)
    tree.paths()
    assert tree.unseen == {"blog": "is a broken symlink"}


def test_directory_walk_skips_hidden_and_excluded_directories(root: Path) -> None:
    for folder in (".git", "data"):
        (root / folder).mkdir()
        (root / folder / "stack.yaml").write_text("")
    assert DirectoryTree(root, exclude=(root / "data",)).paths() == []


def test_missing_gitops_directory_is_an_error_and_not_treated_as_having_no_stacks(tmp_path: Path) -> None:
    with pytest.raises(StackdError) as caught:
        DirectoryTree(tmp_path / "gone").paths()
    assert caught.value.code == "source.unreadable"


def test_unreadable_subdirectory_is_an_error_not_an_empty_directory(root: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (root / "blog").mkdir()
    scandir = os.scandir

    def listed(path: Path) -> object:  # root ignores permissions, so simulate the error
        if path == root / "blog":
            raise PermissionError(13, "Permission denied")
        return scandir(path)

    monkeypatch.setattr("stackd.gitops.trees.directory.os.scandir", listed)
    with pytest.raises(StackdError, match=r"cannot read .*/blog: permission denied") as caught:
        DirectoryTree(root).paths()
    assert caught.value.code == "source.unreadable"


def test_gitops_directory_path_that_names_a_file_is_an_error(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(StackdError) as caught:
        DirectoryTree(tmp_path / "file").paths()
    assert caught.value.code == "source.unreadable"
