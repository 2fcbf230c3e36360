"""Assembling the package from small stand-ins for the downloads. tests/integration/install has the real ones."""

import hashlib
import io
import json
import re
import shutil
import subprocess
import tarfile
import zipfile
from pathlib import Path

import pytest

from stackd import __version__
from stackd.base.errors import StackdError
from stackd.packager import assembly
from stackd.packager.assembly import Assembly
from stackd.packager.cache import cache_folder, cached
from stackd.packager.downloads import verified
from stackd.packager.formats import debian_version
from stackd.packager.interpreter import interpreter_tree
from stackd.packager.python_lock import Archive
from stackd.packager.target import ARCHITECTURES
from stackd.packager.tree import File, Link, pack, unpack
from stackd.util.source_files import build_files

PYTHON = Archive("0" * 64, "linux-64", "python", "3.14.8", "h0_cp314")
PLACEHOLDER = "/build/a_long_placeholder_for_the_prefix"


def tar_of(files):
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w:zst") as archive:
        for name, data in files.items():
            member = tarfile.TarInfo(name)
            member.size = len(data)
            archive.addfile(member, io.BytesIO(data))
    return buffer.getvalue()


def conda_archive(files):
    records = [
        {"_path": name, "prefix_placeholder": PLACEHOLDER, "file_mode": "binary" if b"\0" in data else "text"}
        for name, data in files.items()
    ]
    info = {"info/paths.json": json.dumps({"paths": records}).encode(), "info/licenses/LICENSE": b"terms"}
    buffer = io.BytesIO()
    with zipfile.ZipFile(buffer, "w") as archive:
        archive.writestr("info-python.tar.zst", tar_of(info))
        archive.writestr("pkg-python.tar.zst", tar_of(files))
    return buffer.getvalue()


class FakeDownloader:
    def __init__(self, scratch):
        pass

    def install_tools(self, lock):
        pass

    def fetch_archives(self, archives):
        return [(PYTHON, conda_archive({"bin/python3.14": b"program"}))]

    def fetch_libraries(self, lock, architecture, minor):
        return {"click-8.5.dist-info/METADATA": File(architecture.machine.encode())}


@pytest.fixture(autouse=True)
def offline(tmp_path, monkeypatch):
    """Assemble with an empty cache, and with only one of stackd's modules. Return that module."""
    module = tmp_path / "module.py"
    module.write_text("one")
    monkeypatch.setenv("XDG_CACHE_HOME", str(tmp_path / "cache"))
    monkeypatch.setattr(assembly, "Downloader", FakeDownloader)
    monkeypatch.setattr(assembly, "build_commit", lambda: "c0ffee")
    monkeypatch.setattr(assembly, "source_files", lambda: build_files() | {"stackd/module.py": module})
    return module


def assemble(architecture="amd64"):
    """Return the package, and the first word of each step."""
    steps = []
    package = Assembly(ARCHITECTURES[architecture], steps.append).debian_package()
    return package, {step.split()[0] for step in steps}


@pytest.mark.skipif(not shutil.which("dpkg-deb"), reason="no dpkg-deb")
def test_dpkg_reads_the_package(tmp_path):
    package = tmp_path / "stackd.deb"
    package.write_bytes(assemble("arm64")[0])
    fields = dict(
        re.findall(r"^(\w+): (.*)", subprocess.check_output(["dpkg-deb", "--field", package], text=True), re.MULTILINE)
    )
    assert (fields["Version"], fields["Architecture"], fields["Commit"]) == (debian_version(__version__), "arm64", "c0ffee")
    assert "python" not in fields["Depends"]

    subprocess.run(["dpkg-deb", "--raw-extract", package, tmp_path / "root"], check=True)
    subprocess.run(["md5sum", "--check", "--quiet", "DEBIAN/md5sums"], cwd=tmp_path / "root", check=True)
    stackd = tmp_path / "root/usr/lib/stackd/lib/python3.11/site-packages/stackd"  # as the daemon of 2.0 names it
    assert (stackd / "commit.txt").read_text() == "c0ffee\n"
    assert (stackd / "spec/stack.schema.json").exists()
    assert build_files(stackd.parent).keys() == build_files().keys()


def test_each_part_is_made_once_for_its_inputs_and_architecture(offline):
    first, steps = assemble()
    assert steps == {"download", "compress"}
    assert assemble("arm64")[1] == {"download", "compress"}
    assert assemble() == (first, set())
    offline.write_text("two")
    assert assemble()[1] == {"compress"}


def test_the_same_source_gives_the_same_package():
    first, _ = assemble()
    shutil.rmtree(cache_folder())
    assert assemble()[0] == first


def test_a_damaged_entry_of_the_cache_is_made_again():
    cached("entry", [b"input"], lambda: b"content")
    entry = cache_folder() / "entry"
    entry.write_bytes(entry.read_bytes()[:-1])
    assert cached("entry", [b"input"], lambda: b"again") == b"again"


def test_a_cache_that_cannot_be_written_is_named_with_its_setting(offline, monkeypatch):
    monkeypatch.setenv("XDG_CACHE_HOME", str(offline))
    with pytest.raises(StackdError, match=offline.name) as raised:
        assemble()
    assert "XDG_CACHE_HOME" in raised.value.hint


def test_an_archive_that_differs_from_the_locked_one_is_refused():
    assert verified(PYTHON._replace(sha256=hashlib.sha256(b"data").hexdigest()), b"data") == b"data"
    with pytest.raises(StackdError, match=re.escape("linux-64/python-3.14.8-h0_cp314.conda has the SHA-256")):
        verified(PYTHON, b"data")


def test_the_interpreter_is_relocated_and_loses_what_no_node_uses():
    binary = f"{PLACEHOLDER}/ssl\0next".encode()
    unused = (
        "lib/python3.14/tkinter/a.py",
        "lib/python3.14/turtle.py",
        "lib/python3.14/lib-dynload/_sqlite3.so",
        "include/a.h",
    )
    files = {"lib/libcrypto.so.3": binary, "lib/python3.14/data.py": f"'{PLACEHOLDER}/share'".encode()}
    tree = interpreter_tree([(PYTHON, conda_archive(files | dict.fromkeys(unused, b"")))], 14)
    assert re.fullmatch(rb"/usr/lib/stackd/ssl\0+next", tree["lib/libcrypto.so.3"].data)
    assert len(tree["lib/libcrypto.so.3"].data) == len(binary)
    assert tree["lib/python3.14/data.py"].data == b"'/usr/lib/stackd/share'"
    assert tree["licenses/python/LICENSE"].data == b"terms"
    assert tree.keys().isdisjoint(unused)


def test_a_files_time_changes_with_its_content_so_that_old_bytecode_is_not_trusted():
    tree = {"a": File(b"x = 1"), "b": File(b"x = 1", is_executable=True), "c": File(b"x = 2"), "link": Link("a")}
    packed = pack(tree, ())
    assert unpack(packed) == tree
    with tarfile.open(fileobj=io.BytesIO(packed)) as archive:
        times = {Path(member.name).name: member.mtime for member in archive}
    assert times["a"] == times["b"] != times["c"]


@pytest.mark.parametrize(("version", "debian"), [("1.1.0.dev0", "1.1.0~dev0"), ("1.1.0", "1.1.0")])
def test_only_a_development_version_gets_a_tilde(version, debian):
    assert debian_version(version) == debian
