"""Image store tests on a real disk: accepted formats, rejected layers and atomicity."""

from __future__ import annotations

import gzip
import io
import json
import os
import stat
import subprocess
import tarfile
from collections.abc import Iterator
from compression import zstd
from contextlib import contextmanager
from pathlib import Path

import pytest

from stackd.base.errors import NotFound, Refused, Retry, StackdError
from stackd.images import archive, export, registry
from stackd.images.model import Image, Platform
from stackd.images.store import ImageStore
from tests.support.images.archives import Blobs, Entry, an_archive, digest_of, docker_archive, entry, layer, oci_archive, tar_of
from tests.support.servers.registry import FakeRegistry

pytestmark = pytest.mark.needs("root")

HERE = Platform("linux", "amd64")


@pytest.fixture
def store(tmp_path: Path) -> ImageStore:
    return a_store(tmp_path)


def a_store(folder: Path) -> ImageStore:
    (folder / "tasks").mkdir(exist_ok=True)
    return ImageStore(folder / "images", folder / "tasks")


def load(store: ImageStore, data: bytes, name: str = "") -> Image:
    (image,) = archive.load(store, io.BufferedReader(io.BytesIO(data)), HERE, name, lambda _: None)
    return image


def top_layer_dir(store: ImageStore, image: Image) -> Path:
    return Path(store.layer_dirs(image)[0])


def test_load_gives_the_same_image_for_oci_docker_and_gzipped_archives(tmp_path: Path) -> None:
    lower, upper = tar_of({"etc/motd": b"hello"}), layer(entry("etc/.wh.motd"), entry("etc/new", b"new"))
    found = []
    for number, data in enumerate(
        (
            an_archive(lower, upper, Cmd=["sh"], Env=["A=1"]),
            docker_archive(lower, upper, Cmd=["sh"], Env=["A=1"]),
            gzip.compress(docker_archive(lower, upper, Cmd=["sh"], Env=["A=1"])),
        )
    ):
        (tmp_path / str(number)).mkdir()
        store = a_store(tmp_path / str(number))
        image = load(store, data)
        assert store.find("app:1") == store.find("docker.io/library/app:1") == image
        mark = (top_layer_dir(store, image) / "etc/motd").lstat()
        assert stat.S_ISCHR(mark.st_mode)
        assert mark.st_rdev == 0
        assert (top_layer_dir(store, image) / "etc/new").read_bytes() == b"new"
        found.append((image.id, image.layers, image.settings, image.is_loaded))
    assert found[0] == found[1] == found[2]
    assert found[0][2].command == ("sh",)


def test_image_survives_a_save_and_load_round_trip(tmp_path: Path) -> None:
    here, there = (a_store(folder) for folder in (tmp_path / "here", tmp_path / "there") if not folder.mkdir())
    user = entry("etc/user", b"x", uid=33, gid=34, mode=0o4751)
    lower = layer(entry("etc", kind=tarfile.DIRTYPE), entry("etc/old", b"old"), user)
    marks = entry("etc/.wh.old"), entry("srv", kind=tarfile.DIRTYPE), entry("srv/.wh..wh..opq")
    upper = layer(*marks, entry("srv/link", kind=tarfile.SYMTYPE, link="/etc/user"))
    blobs = Blobs()
    check = {"Test": ["CMD", "true"], "Interval": 5_000_000_000}
    settings = {"Cmd": ["sh"], "Env": ["A=1"], "User": "33", "Healthcheck": check}
    top = blobs.put_image([lower, upper], settings)
    image = load(here, oci_archive(blobs, top, "shop/web:1"))
    archived = io.BytesIO()
    export.save(here, image, archived, lambda _: None)
    again = load(there, archived.getvalue())
    assert (again.name, again.settings, again.platform) == (image.name, image.settings, image.platform)
    for before, after in zip(here.layer_dirs(image), there.layer_dirs(again), strict=True):
        assert describe_tree(Path(after)) == describe_tree(Path(before))


def describe_tree(tree: Path) -> dict[str, tuple[object, ...]]:
    """Return the metadata, content and extended attribute names of every file in a layer directory."""
    found = {}
    for path in sorted(tree.rglob("*")):
        status = path.lstat()
        content = os.readlink(path) if path.is_symlink() else path.read_bytes() if path.is_file() else b""
        marks = os.listxattr(path, follow_symlinks=False)
        found[str(path.relative_to(tree))] = (status.st_mode, status.st_uid, status.st_gid, status.st_rdev, content, marks)
    return found


def test_load_supports_zstd_layers(store: ImageStore) -> None:
    blobs = Blobs()
    tar = tar_of({"random": os.urandom(3_000_000), "zeros": bytes(9_000_000)})

    def packed(data: bytes) -> bytes:
        """Write several frames, and a skippable one at the end, as Podman's `zstd:chunked` does."""
        return zstd.compress(data[:1000]) + zstd.compress(data[1000:]) + b"\x50\x2a\x4d\x18\x04\0\0\0list"

    top = blobs.put_image([tar], {}, pack=packed)
    image = load(store, oci_archive(blobs, top, "app:1"))
    assert (top_layer_dir(store, image) / "zeros").stat().st_size == 9_000_000
    (layer,) = [digest for digest, data in blobs.items() if data[:4] == b"\x28\xb5\x2f\xfd"]
    for damage in (lambda data: packed(data)[:-21], lambda data: packed(data)[:4] + data):
        other = Blobs()
        with pytest.raises(StackdError) as damaged:
            load(store, oci_archive(other, other.put_image([tar_of({"a": os.urandom(9000)})], {}, pack=damage), "app:2"))
        assert damaged.value.code == "image.layer.damaged"
    assert len(blobs[layer]) < 4_000_000


def test_load_reads_an_archive_from_a_pipe(store: ImageStore, tmp_path: Path) -> None:
    (tmp_path / "archive").write_bytes(an_archive(tar_of({"a": b"1"})))
    with subprocess.Popen(["cat", tmp_path / "archive"], stdout=subprocess.PIPE) as cat:
        assert cat.stdout is not None
        (image,) = archive.load(store, cat.stdout, HERE, "", lambda _: None)
    assert (top_layer_dir(store, image) / "a").read_bytes() == b"1"


def test_shared_layer_is_removed_with_the_last_image_that_uses_it(store: ImageStore, tmp_path: Path) -> None:
    shared, own = tar_of({"shared": b"x" * 1000}), tar_of({"own": b"y"})
    first, second = load(store, an_archive(shared, name="one:1")), load(store, an_archive(shared, own, name="two:1"))
    layers = tmp_path / "images/layers"
    assert {path.name for path in layers.iterdir()} == {*first.layers, *second.layers}
    assert len(second.layers) == 2
    store.remove("two:1")
    assert {path.name for path in layers.iterdir()} == set(first.layers)
    store.remove(first.id[:12])
    assert list(layers.iterdir()) == []
    with pytest.raises(NotFound):
        store.remove("one:1")


def test_image_store_keeps_an_image_that_a_task_uses(store: ImageStore, tmp_path: Path) -> None:
    image = load(store, an_archive(tar_of({"a": b"1"})))
    task = tmp_path / "tasks" / "t1"
    task.mkdir()
    store.claim(image, task, "shop_web.1")
    with pytest.raises(Refused, match=r"used by shop_web\.1"):
        store.remove("app:1")
    assert store.prune(loaded=True) == ((), 0)
    load(store, an_archive(tar_of({"a": b"2"})))  # replace the tag with a different image
    store.collect_garbage()
    assert (top_layer_dir(store, image) / "a").read_bytes() == b"1"
    (task / "image").unlink()
    assert store.collect_garbage() > 0
    with pytest.raises(NotFound):
        store.claim(image, task, "shop_web.2")


def test_image_of_an_exited_task_survives_prune_but_can_be_removed(store: ImageStore, tmp_path: Path) -> None:
    image = load(store, an_archive(tar_of({"a": b"1"})))
    task = tmp_path / "tasks" / "t1"
    task.mkdir()
    store.claim(image, task, "shop_web.1")
    (task / "exit").write_text("code=0")
    (kept,) = store.list_images()
    assert (kept.used_by, kept.exited_tasks) == ((), ("shop_web.1",))
    assert store.prune(loaded=True) == ((), 0)
    assert store.remove("app:1") == image
    assert (top_layer_dir(store, image) / "a").read_bytes() == b"1", "its files go with the task"


def test_image_prune_keeps_images_loaded_from_archives_by_default(store: ImageStore) -> None:
    image = load(store, an_archive(tar_of({"a": b"1"})))
    assert store.prune() == ((), 0)
    assert store.prune(loaded=True, unused_seconds=60) == ((), 0)
    assert store.prune(loaded=True)[0] == (image,)


HOSTILE: dict[str, tuple[tuple[Entry, ...], str]] = {
    "path traversal": ((entry("../../escaped", b"x"),), "points outside"),
    "nested path traversal": ((entry("a/b/../../../escaped", b"x"),), "points outside"),
    "symlink traversal": ((entry("up", kind=tarfile.SYMTYPE, link="../../.."), entry("up/escaped", b"x")), "points outside"),
    "a hard link to the outside": ((entry("passwd", kind=tarfile.LNKTYPE, link="../../../etc/passwd"),), "points outside"),
    "a hard link to a file of the host": ((entry("x", kind=tarfile.LNKTYPE, link="/etc/passwd"),), "does not exist"),
    "circular symlinks": (
        (entry("a", kind=tarfile.SYMTYPE, link="b"), entry("b", kind=tarfile.SYMTYPE, link="a"), entry("a/x", b"x")),
        "symlink loop",
    ),
}


@pytest.mark.parametrize("case", HOSTILE)
def test_load_rejects_unsafe_layers(store: ImageStore, tmp_path: Path, case: str) -> None:
    entries, words = HOSTILE[case]
    with pytest.raises(StackdError, match=words) as refused:
        load(store, an_archive(tar_of({"fine": b"1"}), layer(*entries)))
    assert refused.value.code == "image.layer.refused"
    assert store.list_images() == ()
    assert list((tmp_path / "images/new").iterdir()) == []
    assert not list(tmp_path.rglob("escaped"))
    store.collect_garbage()
    assert list((tmp_path / "images/layers").iterdir()) == []


@pytest.mark.parametrize("name", ["manifest.json", "index.json"])
def test_load_rejects_an_archive_with_a_symlink_loop(store: ImageStore, tmp_path: Path, name: str) -> None:
    data = layer(entry(name, kind=tarfile.SYMTYPE, link="other"), entry("other", kind=tarfile.SYMTYPE, link=name))
    with pytest.raises(StackdError) as refused:
        load(store, data)
    assert refused.value.code == "image.archive.bad"
    file = io.BufferedReader(io.BytesIO(data))
    with pytest.raises(StackdError) as pushed, archive.open_archive(file, tmp_path) as found:
        list(found.names())
    assert pushed.value.code == "image.archive.bad"


def test_absolute_symlink_in_a_layer_resolves_inside_the_image(store: ImageStore, tmp_path: Path) -> None:
    outside = tmp_path / "outside"
    outside.mkdir()
    image = load(store, an_archive(layer(entry("out", kind=tarfile.SYMTYPE, link=str(outside)), entry("out/file", b"x"))))
    assert list(outside.iterdir()) == []
    assert (top_layer_dir(store, image) / str(outside)[1:] / "file").read_bytes() == b"x"


def test_image_load_rejects_a_huge_file_in_a_layer_before_writing_it(store: ImageStore) -> None:
    huge, _ = entry("huge")
    huge.size = 1 << 50
    with pytest.raises(StackdError) as refused:
        load(store, an_archive(huge.tobuf() + bytes(1024)))
    assert refused.value.code == "image.no_room"
    assert store.list_images() == ()


def test_load_rejects_an_oversized_tar_header(store: ImageStore) -> None:
    header = tarfile.TarInfo("pax")
    header.type, header.size = tarfile.XHDTYPE, 1 << 40
    with pytest.raises(StackdError) as refused:
        load(store, an_archive(header.tobuf() + bytes(1 << 20)))
    assert refused.value.code in ("image.layer.refused", "image.layer.damaged")


def test_unpack_converts_whiteouts_and_drops_overlayfs_xattrs_from_the_image(store: ImageStore) -> None:
    image = load(
        store,
        an_archive(
            layer(
                entry("a/.wh..wh..opq"),
                entry(".wh.b"),
                entry("b/", kind=tarfile.DIRTYPE),
                entry("c/", kind=tarfile.DIRTYPE),
                entry(".wh.c"),
                entry("d", b"own"),
                entry(".wh.d"),
                entry("e", b"x", pax_headers={"SCHILY.xattr.trusted.overlay.redirect": "/etc"}),
            )
        ),
    )
    top = top_layer_dir(store, image)
    for folder in "abc":
        assert os.getxattr(top / folder, "trusted.overlay.opaque") == b"y"
    assert (top / "d").read_bytes() == b"own"
    assert os.listxattr(top / "e") == []


def test_unpack_preserves_owners_modes_mtimes_and_capabilities(store: ImageStore) -> None:
    capability = b"\x01\x00\x00\x02\x00\x20\x00\x00" + bytes(12)
    headers = {"SCHILY.xattr.security.capability": capability.decode("utf-8", "surrogateescape")}
    tar = layer(
        entry("dir/", kind=tarfile.DIRTYPE, mode=0o2775, uid=5, gid=6, mtime=1000),
        entry("dir/su", b"x", mode=0o4755, uid=7, mtime=2000),
        entry("dir/ping", b"x", pax_headers=headers),
        entry("dir/same", kind=tarfile.LNKTYPE, link="dir/su"),
    )
    top = top_layer_dir(store, load(store, an_archive(tar)))
    folder, file = (top / "dir").stat(), (top / "dir/su").stat()
    assert (stat.S_IMODE(folder.st_mode), folder.st_uid, folder.st_gid, folder.st_mtime) == (0o2775, 5, 6, 1000)
    assert (stat.S_IMODE(file.st_mode), file.st_uid, file.st_mtime, file.st_nlink) == (0o4755, 7, 2000, 2)
    assert os.getxattr(top / "dir/ping", "security.capability") == capability


def broken(change: str) -> bytes:
    """Return an image archive whose only layer is truncated, changed or missing."""
    blobs = Blobs()
    tar = tar_of({"a": os.urandom(200_000)})
    top = blobs.put_image([tar], {})
    (packed,) = [digest for digest, data in blobs.items() if data[:2] == b"\x1f\x8b"]
    match change:
        case "truncated":
            blobs[packed] = blobs[packed][:-1000]
        case "changed":
            blobs[packed] = blobs[packed][:-1000] + bytes([blobs[packed][-1000] ^ 1]) + blobs[packed][-999:]
        case "missing":
            del blobs[packed]
    return oci_archive(blobs, top, "app:1")


@pytest.mark.parametrize(
    ("change", "code"),
    [("truncated", "image.damaged"), ("changed", "image.damaged"), ("missing", "image.archive.bad")],
)
def test_load_of_a_corrupt_layer_leaves_no_partial_image(store: ImageStore, tmp_path: Path, change: str, code: str) -> None:
    with pytest.raises(StackdError) as refused:
        load(store, broken(change))
    assert refused.value.code == code
    assert not any((tmp_path / "images/layers").iterdir())
    assert not any((tmp_path / "images/new").iterdir())
    assert store.find("app:1") is None


def test_load_rejects_a_layer_that_does_not_match_its_diff_id(store: ImageStore) -> None:
    data = docker_archive(tar_of({"a": b"1"})).replace(digest_of(tar_of({"a": b"1"})).encode(), digest_of(b"").encode())
    with pytest.raises(StackdError) as refused:
        load(store, data)
    assert refused.value.code == "image.layer.damaged"


@pytest.mark.parametrize("data", [b"", b"no archive", gzip.compress(b"x" * 5000)[:-9], tar_of({"a": b"1"})])
def test_load_rejects_a_file_that_is_not_an_image_archive(store: ImageStore, data: bytes) -> None:
    with pytest.raises(StackdError) as refused:
        load(store, data)
    assert refused.value.code == "image.archive.bad"


def test_load_rejects_an_image_for_another_architecture(store: ImageStore) -> None:
    blobs = Blobs()
    with pytest.raises(StackdError, match="is for linux/s390x, and this node is linux/amd64") as refused:
        load(store, oci_archive(blobs, blobs.put_image([tar_of({"a": b"1"})], {}, "s390x"), "app:1"))
    assert refused.value.code == "image.platform"


def test_load_of_an_unnamed_image_requires_an_explicit_name(store: ImageStore) -> None:
    data = an_archive(tar_of({"a": b"1"}), name="1")
    with pytest.raises(StackdError) as refused:
        load(store, data)
    assert refused.value.code == "image.archive.nameless"
    assert load(store, data, "team/app").name == "team/app:latest"


@contextmanager
def small_disk(folder: Path, size: str) -> Iterator[Path]:
    folder.mkdir()
    subprocess.run(["mount", "-t", "tmpfs", "-o", f"size={size}", "tmpfs", folder], check=True)
    try:
        yield folder
    finally:
        subprocess.run(["umount", "-l", folder], check=True)


def test_load_on_a_full_disk_leaves_no_partial_image(tmp_path: Path) -> None:
    small, large = tar_of({"a": b"1"}), tar_of({"b": bytes(60 << 20)})
    with small_disk(tmp_path / "disk", "40m") as disk:
        store = a_store(disk)
        with pytest.raises(StackdError) as full:
            load(store, an_archive(small, large))
        assert full.value.code == "image.no_room"
        assert full.value.retry is Retry.LATER
        assert store.find("app:1") is None
        assert not any((disk / "images/new").iterdir())
        image = load(store, an_archive(small))
        assert (top_layer_dir(store, image) / "a").read_bytes() == b"1"


def test_pull_on_a_full_disk_leaves_no_partial_image(tmp_path: Path) -> None:
    server = FakeRegistry()
    layers = [tar_of({"a": b"1"}), tar_of({"b": os.urandom(60 << 20)})]
    with small_disk(tmp_path / "disk", "40m") as disk, server.serving() as address:
        store, name = a_store(disk), f"{address}/shop/web:1"
        server.tag("1", server.blobs.put_image(layers, {}))
        with pytest.raises(StackdError) as full:
            registry.pull(store, name, HERE, lambda _: None, tmp_path)
        assert (full.value.code, full.value.retry) == ("image.no_room", Retry.LATER)
        assert store.list_images() == ()
        assert not any((disk / "images/new").iterdir())
        server.tag("1", server.blobs.put_image(layers[:1], {}))
        assert registry.pull(store, name, HERE, lambda _: None, tmp_path).layers


def test_image_store_removes_incomplete_downloads_left_by_an_earlier_daemon(store: ImageStore, tmp_path: Path) -> None:
    half = tmp_path / "images/new/half"
    half.mkdir()
    (half / "needs").write_text("x")
    store.sweep()
    assert not half.exists()


def test_load_skips_signatures_and_accepts_the_baseline_cpu_variant(store: ImageStore) -> None:
    blobs = Blobs()
    image = blobs.put_image([tar_of({"a": b""})], {}) | {"platform": {"os": "linux", "architecture": "amd64", "variant": "v1"}}
    top = blobs.put_index(image) | {"annotations": {"io.containerd.image.name": "app:1"}}
    signature = blobs.put_index() | {"annotations": {"io.containerd.manifest.subject": image["digest"]}}
    files = {f"blobs/{digest.replace(':', '/')}": data for digest, data in blobs.items()}
    assert load(store, tar_of(files | {"index.json": json.dumps({"manifests": [signature, top]}).encode()})).name == "app:1"


def test_saved_image_keeps_every_health_check_setting(store: ImageStore) -> None:
    check = {"Test": ["CMD", "true"], "Interval": 1, "Timeout": 2, "StartPeriod": 3, "StartInterval": 4, "Retries": 5}
    image, saved = load(store, an_archive(tar_of({"a": b""}), Healthcheck=check)), io.BytesIO()
    export.save(store, image, saved, print)
    assert load(store, saved.getvalue()).settings == image.settings
