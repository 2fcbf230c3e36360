"""Tests of packing bind mounts from a commit: a mount is either packed completely or fails with the offending path."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator

import pytest

from stackd.base.errors import StackdError
from stackd.gitops.git.mirror import LINK, MAX_BLOB_BYTES, SUBMODULE, TreeEntry
from stackd.gitops.trees.git_tree import GitTree
from stackd.gitops.trees.mount_packing import MAX_MOUNT_BYTES, MAX_MOUNT_FILES, MountPacker
from stackd.spec.files import Packed, PackedFile


class Blobs:
    """Fake git objects built from a mapping. A value `-> x` is a symlink, `module` is a submodule, and a number is a file
    size.
    """

    def __init__(self, files: dict[str, str | int]) -> None:
        self.contents: dict[str, bytes] = {}
        self.entries = {path: self.entry(text) for path, text in files.items()}

    def entry(self, text: str | int) -> TreeEntry:
        if isinstance(text, int):
            return TreeEntry("100644", f"large{text}", text)
        if text == "module":
            return TreeEntry(SUBMODULE, "module", 0)
        mode = LINK if text.startswith("-> ") else "100755" if text.startswith("#!") else "100644"
        data = text.removeprefix("-> ").encode()
        name = hashlib.sha1(data).hexdigest()
        self.contents[name] = data
        return TreeEntry(mode, name, len(data))

    def read(self, object_id: str) -> bytes:
        return self.contents[object_id]

    def read_all(self, object_ids: list[str]) -> Iterator[bytes]:
        return map(self.read, object_ids)


class FakeMountStore:
    def __init__(self) -> None:
        self.kept: dict[str, list[PackedFile]] = {}

    def has(self, digest: str) -> bool:
        return digest in self.kept

    def put(self, files: Iterator[PackedFile]) -> Packed:
        found = list(files)
        digest = hashlib.sha256(repr(found).encode()).hexdigest()
        self.kept[digest] = found
        return Packed(digest, sum(len(one.data) for one in found))


class Repository:
    def __init__(self) -> None:
        self.shelf = FakeMountStore()
        self.packing = MountPacker(self.shelf)

    def pack(self, files: dict[str, str | int], path: str = "./html") -> Packed:
        blobs = Blobs(files)
        packer = GitTree(blobs.entries, blobs, "stacks", self.packing).files("shop").packer
        assert packer is not None
        return packer.pack(path)

    def packed(self, files: dict[str, str | int], path: str = "./html") -> dict[str, str]:
        found = self.shelf.kept[self.pack(files, path).digest]
        assert [one.path for one in found] == sorted(one.path for one in found)
        return {one.path: f"-> {one.link}" if one.link else one.data.decode() for one in found}


HTML = "stacks/shop/html"


def test_archive_of_a_git_directory_for_a_bind_mount_includes_exactly_its_files() -> None:
    files = {f"{HTML}/index.html": "hello", f"{HTML}/.well-known/x": "y", f"{HTML}2/other": "no", "stacks/shop/stack.yaml": ""}
    assert Repository().packed(files) == {".well-known/x": "y", "index.html": "hello"}


def test_bind_mount_archive_can_hold_a_single_file_from_anywhere_in_the_commit() -> None:
    files: dict[str, str | int] = {"common/nginx.conf": "user x;", "stacks/shop/here": "-> ../../common"}
    assert Repository().packed(files, "../../common/nginx.conf") == {"": "user x;"}
    assert Repository().packed(files, "here/nginx.conf") == {"": "user x;"}


def test_bind_mount_archive_keeps_internal_and_absolute_symlinks_and_follows_others() -> None:
    files: dict[str, str | int] = {
        f"{HTML}/v2/a": "2",
        f"{HTML}/current": "-> v2",
        f"{HTML}/v2/up": "-> ../current/a",
        f"{HTML}/uploads": "-> /var/uploads",
        f"{HTML}/theme": "-> ../../../themes/dark",
        "themes/dark/site.css": "dark",
        "themes/dark/logo": "-> ../logo.svg",
        "themes/logo.svg": "<svg>",
    }
    assert Repository().packed(files) == {
        "current": "-> v2",
        "theme/logo": "<svg>",
        "theme/site.css": "dark",
        "uploads": "-> /var/uploads",
        "v2/a": "2",
        "v2/up": "-> ../current/a",
    }


@pytest.mark.parametrize(
    ("files", "code", "named"),
    [
        ({"other": ""}, "spec.file.missing", "./html"),
        ({f"{HTML}/lib": "module"}, "spec.file.missing", f"{HTML}/lib"),
        ({HTML: "module"}, "spec.file.missing", HTML),
        ({f"{HTML}/x": "-> ../../../gone"}, "spec.file.escapes", f"{HTML}/x"),
        ({f"{HTML}/x": "-> ../../../../out"}, "spec.file.escapes", f"{HTML}/x"),
        ({f"{HTML}/x/y": "-> ../../../../stacks/shop"}, "spec.file.escapes", f"{HTML}/x/y"),
        ({f"{HTML}/x": "version https://git-lfs.github.com/spec/v1\noid"}, "spec.file.placeholder", f"{HTML}/x"),
        ({f"{HTML}/film": MAX_BLOB_BYTES + 1}, "spec.mount.too_large", f"{HTML}/film"),
        (
            {f"{HTML}/{n}": MAX_BLOB_BYTES for n in range(MAX_MOUNT_BYTES // MAX_BLOB_BYTES + 1)},
            "spec.mount.too_large",
            "288MiB",
        ),
        (dict.fromkeys((f"{HTML}/{n}" for n in range(MAX_MOUNT_FILES + 1)), ""), "spec.mount.too_large", "./html"),
    ],
)
def test_error_in_archiving_a_bind_mount_names_the_offending_path(files: dict[str, str | int], code: str, named: str) -> None:
    repository = Repository()
    with pytest.raises(StackdError) as caught:
        repository.pack(files)
    assert caught.value.code == code
    assert f'"{named}"' in caught.value.message or named in caught.value.message
    assert not repository.shelf.kept


def test_bind_mounted_git_directory_is_archived_again_only_if_it_changed_or_the_archive_is_gone() -> None:
    repository, blobs = Repository(), Blobs({f"{HTML}/index.html": "hello"})
    first = repository.pack({f"{HTML}/index.html": "hello"})
    packer = GitTree(blobs.entries, blobs, "stacks", repository.packing).files("shop").packer
    assert packer is not None
    assert packer.is_current("./html", first)
    assert not packer.is_current("./other", first)
    blobs.contents.clear()
    assert packer.pack("./html") == first  # without reading anything
    repository.shelf.kept.clear()
    assert not packer.is_current("./html", first)
    assert repository.pack({f"{HTML}/index.html": "#!hello"}) != first
