"""Tests of the `docker cp` tar streams: preserved metadata, and protection against path traversal."""

from __future__ import annotations

import io
import os
import tarfile
from pathlib import Path
from typing import Any

import pytest

from stackd.content.tar_copy import InvalidArchive, archive_base_name, pack, unpack


def packed(path: Path | str, name: str) -> io.BytesIO:
    stream = io.BytesIO()
    pack(str(path), name, stream)
    return io.BytesIO(stream.getvalue())


def an_archive(*members: tuple[str, bytes, str | bytes]) -> io.BytesIO:
    """Build a tar stream from (name, type, link target or file content) tuples."""
    stream = io.BytesIO()
    with tarfile.open(fileobj=stream, mode="w") as archive:
        for name, kind, rest in members:
            entry = tarfile.TarInfo(name)
            entry.type = kind
            if isinstance(rest, str):
                entry.linkname = rest
                archive.addfile(entry)
            else:
                entry.size = len(rest)
                archive.addfile(entry, io.BytesIO(rest))
    return io.BytesIO(stream.getvalue())


@pytest.mark.parametrize(
    ("path", "name"), [("/a/b", "b"), ("/a/b/", "b"), ("/a/b/.", "."), ("/", "/"), ("b", "b"), (".", "."), ("/.", ".")]
)
def test_cp_archive_name_is_the_last_path_component(path: str, name: str) -> None:
    assert archive_base_name(path) == name


def test_cp_preserves_file_types_modes_and_mtimes(tmp_path: Path) -> None:
    source, copy = tmp_path / "source", tmp_path / "copy"
    (source / "deep").mkdir(parents=True)
    (source / "deep/run").write_text("x")
    (source / "deep/run").chmod(0o4751)
    os.utime(source / "deep/run", (5, 5))
    (source / "same").hardlink_to(source / "deep/run")
    (source / "link").symlink_to("/etc/passwd")
    os.mkfifo(source / "pipe")
    os.utime(source / "deep", (7, 7))
    copy.mkdir()
    assert unpack(packed(source, "source"), str(copy), renamed=("source", "new")) == 6
    new = copy / "new"
    assert sorted(path.name for path in new.rglob("*")) == ["deep", "link", "pipe", "run", "same"]
    run = (new / "deep/run").stat()
    assert (run.st_mode & 0o7777, run.st_mtime, run.st_nlink) == (0o4751, 5, 2)
    assert (os.readlink(new / "link"), (new / "deep").stat().st_mtime) == ("/etc/passwd", 7)


def test_cp_of_dir_slash_dot_copies_only_the_directory_contents(tmp_path: Path) -> None:
    (tmp_path / "a").mkdir()
    (tmp_path / "a/one").write_text("1")
    (tmp_path / "b").mkdir()
    unpack(packed(f"{tmp_path}/a/.", "."), f"{tmp_path}/b")
    assert (tmp_path / "b/one").read_text() == "1"


REG, SYM, LNK, DIR = tarfile.REGTYPE, tarfile.SYMTYPE, tarfile.LNKTYPE, tarfile.DIRTYPE


@pytest.mark.parametrize(
    "members",
    [
        [("../out", REG, b"x")],
        [("a/../../out", REG, b"x")],
        [("link", SYM, ".."), ("link/out", REG, b"x")],
        [("link", SYM, "/"), ("link/tmp/out", DIR, b"")],
        [("inner", LNK, "../secret")],
        [("there/out", REG, b"x")],
        [("device", tarfile.CHRTYPE, "")],
        [("kept", REG, b"x")],
    ],
)
def test_cp_unpack_rejects_unsafe_archive_entries(tmp_path: Path, members: list[Any]) -> None:
    folder = tmp_path / "folder"
    (folder / "kept").mkdir(parents=True)
    (folder / "there").symlink_to(tmp_path)
    (tmp_path / "secret").write_text("secret")
    with pytest.raises(InvalidArchive):
        unpack(an_archive(*members), str(folder))
    assert sorted(path.name for path in tmp_path.iterdir()) == ["folder", "secret"]


def test_cp_unpack_replaces_a_symlink_instead_of_writing_through_it(tmp_path: Path) -> None:
    (tmp_path / "folder").mkdir()
    (tmp_path / "secret").write_text("secret")
    (tmp_path / "folder/link").symlink_to(tmp_path / "secret")
    unpack(an_archive(("link", REG, b"new"), ("/absolute", REG, b"inside")), str(tmp_path / "folder"))
    assert (tmp_path / "secret").read_text() == "secret"
    assert [(tmp_path / "folder" / one).read_text() for one in ("link", "absolute")] == ["new", "inside"]


def test_cp_unpack_raises_on_an_invalid_tar_stream() -> None:
    with pytest.raises((tarfile.TarError, EOFError)):
        unpack(io.BytesIO(b"no archive" * 100), "/nowhere")
