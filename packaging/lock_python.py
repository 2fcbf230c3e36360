"""Pins conda-forge's newest build of the Python in .python-version, and of its C libraries. `make lock` runs it."""

from __future__ import annotations

import argparse
import asyncio
import sys
from collections.abc import Iterator
from pathlib import Path

from rattler import GenericVirtualPackage, PackageName, Version, solve
from rattler.package.build_string import BuildString

from stackd.packager.interpreter import PACKAGES
from stackd.packager.python_lock import Archive, parse_lock, python_minor
from stackd.packager.target import ARCHITECTURES, GLIBC_MINOR, Architecture

LOCK = Path(__file__).with_name("python.lock")
HEADER = """\
# The conda-forge archives of the Python in stackd's package. `make lock` writes this file.
# SHA-256, platform, name, version, build
"""


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--upgrade", action="store_true", help="also replace a lock that has the wanted minor version")
    arguments = parser.parse_args()
    wanted = (LOCK.parents[1] / ".python-version").read_text().strip()
    archives = parse_lock(LOCK.read_text()) if LOCK.exists() else []
    if arguments.upgrade or not archives or f"3.{python_minor(archives)}" != wanted:
        archives = [archive for architecture in ARCHITECTURES.values() for archive in newest(wanted, architecture)]
        LOCK.write_text(HEADER + "".join(" ".join(archive) + "\n" for archive in archives))
    for warning in lags(archives):
        print(f"warning: {warning}", file=sys.stderr)


def newest(python: str, architecture: Architecture) -> list[Archive]:
    system = {"__glibc": f"2.{GLIBC_MINOR}", "__linux": "4.18", "__unix": "0"}
    virtual = [GenericVirtualPackage(PackageName(name), Version(version), BuildString("0")) for name, version in system.items()]
    solving = solve(
        ["conda-forge"],
        [f"python {python}.* *_cp{python.replace('.', '')}"],  # not the free-threaded build
        platforms=[architecture.subdir, "noarch"],
        virtual_packages=virtual,
    )
    records = {record.name.normalized: record for record in asyncio.run(solving)}
    return [
        Archive(record.sha256.hex(), record.subdir, record.name.normalized, str(record.version), str(record.build))
        for record in (records[name] for name in PACKAGES)
    ]


def lags(archives: list[Archive]) -> Iterator[str]:
    """Name each archive of which another architecture has a newer version, and which may therefore lack a fix."""
    names = {architecture.subdir: architecture.debian for architecture in ARCHITECTURES.values()}
    for archive in archives:
        best = max((other for other in archives if other.name == archive.name), key=lambda other: Version(other.version))
        if best.version != archive.version:
            behind, ahead = names[archive.subdir], names[best.subdir]
            yield f"{behind} lags: it has {archive.name} {archive.version}, and {ahead} has {best.version}"


if __name__ == "__main__":
    main()
