"""Writes the files of a system as a Debian package, without dpkg, or as a tar archive for other distributions."""

from __future__ import annotations

import hashlib
from string import Template

from stackd.packager.contents import NEEDRESTART_RULE, Source
from stackd.packager.target import GLIBC_MINOR, HOME, Architecture
from stackd.packager.tree import EPOCH, File, Tree, folders_of, pack


def debian_version(version: str) -> str:
    """Convert a version such as 1.1.0.dev0 to Debian's form, in which only a tilde sorts before the release."""
    return version.replace(".dev", "~dev")


def debian_package(tree: Tree, source: Source, architecture: Architecture) -> bytes:
    """Return the package in the format of deb(5), which is an ar archive."""
    members = {
        "debian-binary": b"2.0\n",
        "control.tar.zst": pack(_control_tree(tree, source, architecture), ["."]),
        "data.tar.zst": pack(tree, folders_of(tree)),
    }
    parts = [b"!<arch>\n"]
    for name, data in members.items():
        header = f"{name:<16}{EPOCH:<12}{0:<6}{0:<6}{100644:<8}{len(data):<10}`\n"
        parts += [header.encode(), data, b"\n" * (len(data) % 2)]
    return b"".join(parts)


def tar_archive(tree: Tree) -> bytes:
    """Return an archive to unpack in /. It names only stackd's folders, because tar would reset the modes of the system's."""
    return pack(tree, (folder for folder in folders_of(tree) if f"/{folder}/".startswith(f"{HOME}/")))


def _control_tree(tree: Tree, source: Source, architecture: Architecture) -> Tree:
    files = {path: entry.data for path, entry in sorted(tree.items()) if isinstance(entry, File)}
    fields = Template(source.text("packaging/deb/control")).substitute(
        version=debian_version(source.version),
        architecture=architecture.debian,
        size=sum(map(len, files.values())) // 1024,
        glibc=f"2.{GLIBC_MINOR}",
    )
    if source.commit:  # `stackd node upgrade --package` compares it
        fields += f"Commit: {source.commit}\n"
    sums = (f"{hashlib.md5(data, usedforsecurity=False).hexdigest()}  {path}\n" for path, data in files.items())
    control: Tree = {
        "control": File(fields.encode()),
        "conffiles": File(f"/{NEEDRESTART_RULE}\n".encode()),
        "md5sums": File("".join(sums).encode()),
    }
    for script in ("postinst", "prerm", "postrm"):
        control[script] = File(source.files[f"packaging/deb/{script}"].data, is_executable=True)
    return control
