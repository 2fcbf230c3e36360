"""Tests the archives that `stackd apply` uploads."""

from __future__ import annotations

import os
import tarfile

import pytest

from stackd.base.errors import Refused
from stackd.content.archive import unpack
from stackd.content.uploads import check_upload, pack_upload
from tests.support.builders.sources import write


def test_upload_keeps_links_and_mount_points_and_belongs_to_one_stack(tmp_path):
    top, archive, copy = tmp_path / "site", tmp_path / "archive", tmp_path / "out/root"
    write(top, {"bin/run": "x", ".git/config": "token"})
    (top / "bin/run").chmod(0o700)
    (top / "cache").mkdir()
    (top / "link").symlink_to("../elsewhere")
    with archive.open("wb") as file:
        pack_upload(top, "shop", file)
    check_upload(archive, "shop")
    unpack(archive, copy.parent)
    assert sorted(os.listdir(copy)) == ["bin", "cache", "link"]
    assert (os.readlink(copy / "link"), os.access(copy / "bin/run", os.X_OK)) == ("../elsewhere", True)
    with pytest.raises(Refused, match="not uploaded for this stack"):
        check_upload(archive, "blog")


@pytest.mark.parametrize("names", ["root@", "root/ root/a@ root/a/b/c", "root/ root/../", "other", "root/ root/a@ root/a/"])
def test_archive_with_an_entry_outside_its_root_is_refused(tmp_path, names):
    with tarfile.open(tmp_path / "archive", "w", pax_headers={"STACKD.stack": "shop"}) as archive:
        for name in names.split():
            entry = tarfile.TarInfo(name.rstrip("/@"))
            entry.type = {"/": tarfile.DIRTYPE, "@": tarfile.SYMTYPE}.get(name[-1], tarfile.REGTYPE)
            archive.addfile(entry)
    with pytest.raises(Refused, match="is invalid"):
        check_upload(tmp_path / "archive", "shop")
