"""Tests of reproducible content archives: they round-trip, have stable digests and extract safely."""

from __future__ import annotations

import os
import tarfile
from pathlib import Path

import pytest

from stackd.base.errors import StackdError
from stackd.content.archive import ROOT, pack, unpack
from stackd.content.store import ContentStore
from stackd.spec.files import PackedFile

SITE = (
    PackedFile("css/site.css", b"a {}"),
    PackedFile("current", link="css"),
    PackedFile("hook.sh", b"#!/bin/sh\n", executable=True),
    PackedFile("index.html", b"hello"),
    PackedFile("l" * 200 + "/ö.txt", b"long"),
)


def unpacked(tmp_path: Path, files: tuple[PackedFile, ...]) -> Path:
    archive = tmp_path / "archive"
    with archive.open("wb") as file:
        pack(files, file)
    unpack(archive, tmp_path / "here")
    return tmp_path / "here" / ROOT


def test_directory_packed_into_a_tar_archive_unpacks_to_the_same_files(tmp_path: Path) -> None:
    root = unpacked(tmp_path, SITE)
    assert (root / "css/site.css").read_bytes() == b"a {}"
    assert (root / "current/site.css").read_bytes() == b"a {}"
    assert os.readlink(root / "current") == "css"
    assert (root / ("l" * 200) / "ö.txt").read_bytes() == b"long"
    assert {path.name: path.stat().st_mode & 0o777 for path in root.iterdir() if path.is_file()} == {
        "hook.sh": 0o755,
        "index.html": 0o644,
    }
    assert root.stat().st_mode & 0o777 == 0o755


def test_single_file_packed_into_a_tar_archive_unpacks_unchanged(tmp_path: Path) -> None:
    assert unpacked(tmp_path, (PackedFile("", b"user nginx;"),)).read_bytes() == b"user nginx;"


def test_tar_archive_of_the_same_files_has_the_same_digest_across_releases(tmp_path: Path) -> None:
    """Check the digest against a fixed value. A change would redeploy every service that mounts files from git."""
    digest = ContentStore(tmp_path).add(lambda file: pack(SITE, file)).digest
    assert digest == "95b4df5c83ab677c3b8383538cb56a262fc4a639cbe22265a98152c1a1ae7239"


@pytest.mark.parametrize("name", ["/etc/passwd", "root/../../x", "other", "root/./x", "root/missing/x", "root/out/x"])
def test_content_archive_rejects_paths_outside_its_root(tmp_path: Path, name: str) -> None:
    folder, link = tarfile.TarInfo("root"), tarfile.TarInfo("root/out")
    folder.type, link.type, link.linkname = tarfile.DIRTYPE, tarfile.SYMTYPE, str(tmp_path)
    folder.mode = 0o755
    with tarfile.open(tmp_path / "archive", mode="w") as archive:
        for entry in (folder, link, tarfile.TarInfo(name)):
            archive.addfile(entry)
    with pytest.raises(StackdError) as caught:
        unpack(tmp_path / "archive", tmp_path / "here")
    assert caught.value.code == "content.archive"
    assert [path.name for path in tmp_path.iterdir()] == ["archive"]


def test_content_archive_rejects_data_that_is_not_a_tar_file(tmp_path: Path) -> None:
    (tmp_path / "archive").write_bytes(b"an image, perhaps" * 100)
    with pytest.raises(StackdError) as caught:
        unpack(tmp_path / "archive", tmp_path / "here")
    assert caught.value.code == "content.archive"
