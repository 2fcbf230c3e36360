"""Turns conda-forge's archives into the Python of the package, with only the parts that a node uses."""

from __future__ import annotations

import io
import json
import re
import tarfile
import zipfile
from collections.abc import Iterable
from compression import zstd

from stackd.packager.elf import without_debug_sections
from stackd.packager.python_lock import Archive
from stackd.packager.target import HOME
from stackd.packager.tree import File, Link, Tree, read_entry

PACKAGES = ("python", "openssl", "bzip2", "libexpat", "libffi", "liblzma", "libmpdec", "libzlib", "zstd")
"""The conda packages that are locked. Python's other dependencies serve only the omitted modules."""

OMITTED_MODULES = (
    "curses",
    "idlelib",
    "pydoc_data",
    "readline",
    "sqlite3",
    "test",
    "tkinter",
    "turtle",
    "turtledemo",
)
"""The modules of the standard library that the package lacks. `ensurepip` stays, so that a node can assemble packages too."""

_WANTED = re.compile(r"bin/python3\.\d\d|lib/lib(ssl|crypto|ffi|z|zstd|bz2|lzma|expat|mpdec)\.so\.[\d.]+|lib/python3\.\d\d/.+")
_UNWANTED = re.compile(
    rf"""__pycache__ | \.orig$
    | lib/python3\.\d+/(config-|site-packages|({"|".join(OMITTED_MODULES)})\b)
    | lib-dynload/(_test|_?xx|_ctypes_test|_curses|_sqlite3|_tkinter|_uuid|readline)""",
    re.VERBOSE,
)
_LICENSES = "info/licenses/"
_FIRST_MINOR = 11
"""The oldest Python on which a release has run."""
_SYSTEM_DATA: Tree = {
    "ssl/cert.pem": Link("/etc/ssl/certs/ca-certificates.crt"),
    "ssl/certs": Link("/etc/ssl/certs"),
    "share/zoneinfo": Link("/usr/share/zoneinfo"),
}
"""The places where OpenSSL looks for certificates, and Python for time zones."""


def interpreter_tree(archives: Iterable[tuple[Archive, bytes]], minor: int) -> Tree:
    """Return the interpreter's files below HOME. It finds its libraries in `packages`."""
    tree = _SYSTEM_DATA | {"bin/python3": Link(f"python3.{minor}")}
    for archive, data in archives:
        tree |= _read_archive(archive, data)
    # Until its restart, the daemon of an earlier package names its helpers by a path with its own Python's version.
    for earlier in range(_FIRST_MINOR, minor + 1):
        tree[f"lib/python3.{earlier}/site-packages"] = Link("../../packages")
    return tree


def _read_archive(archive: Archive, data: bytes) -> Tree:
    with zipfile.ZipFile(io.BytesIO(data)) as outer:
        parts = {name.partition("-")[0]: outer.read(name) for name in outer.namelist()}
    tree: Tree = {}
    with tarfile.open(fileobj=io.BytesIO(zstd.decompress(parts["info"]))) as info:
        listing = info.extractfile("info/paths.json")
        assert listing is not None
        records = {record["_path"]: record for record in json.load(listing)["paths"]}
        for member in info:
            if member.isfile() and member.name.startswith(_LICENSES):
                tree[f"licenses/{archive.name}/{member.name.removeprefix(_LICENSES)}"] = read_entry(info, member)
    with tarfile.open(fileobj=io.BytesIO(parts["pkg"]), mode="r|zst") as content:
        for member in content:
            if member.isdir() or not _WANTED.fullmatch(member.name) or _UNWANTED.search(member.name):
                continue
            entry = read_entry(content, member)
            if isinstance(entry, File):
                entry = entry._replace(data=without_debug_sections(_relocate(entry.data, records[member.name])))
            tree[member.name] = entry
    return tree


def _relocate(data: bytes, record: dict[str, str]) -> bytes:
    """Put HOME in place of the long prefix that a file was built with. In a binary, each C string keeps its length."""
    placeholder = record.get("prefix_placeholder", "").encode()
    if not placeholder:
        return data
    if record["file_mode"] == "text":
        return data.replace(placeholder, HOME.encode())

    def shorten(string: re.Match[bytes]) -> bytes:
        return string[0].replace(placeholder, HOME.encode()).ljust(len(string[0]), b"\0")

    return re.sub(re.escape(placeholder) + rb"[^\0]*", shorten, data)
