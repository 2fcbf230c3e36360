"""Writes the packages of this copy of stackd to a folder. `make deb` and `make dist` run it."""

from __future__ import annotations

import argparse
import platform
import sys
from collections.abc import Iterator
from pathlib import Path

from stackd import __version__
from stackd.base.errors import StackdError
from stackd.packager.assembly import Assembly
from stackd.packager.formats import debian_version
from stackd.packager.target import ARCHITECTURES, Architecture


def main() -> None:
    parser = argparse.ArgumentParser(prog="python -m stackd.packager", description="Assemble stackd's Debian package.")
    parser.add_argument("--out", type=Path, default=Path(), help="folder for the files, in place of its earlier packages")
    parser.add_argument("--architectures", nargs="+", choices=ARCHITECTURES, help="a package for each (default: this one)")
    parser.add_argument("--tar", action="store_true", help="also write tar archives, for other distributions")
    arguments = parser.parse_args()
    out: Path = arguments.out
    out.mkdir(parents=True, exist_ok=True)
    outdated = {*out.glob("stackd_*.deb"), *out.glob("stackd_*.tar.zst")}
    try:
        for name in arguments.architectures or [_own_architecture()]:
            for file_name, data in _files(ARCHITECTURES[name], with_tar=arguments.tar):
                path = out / file_name
                path.write_bytes(data)
                outdated.discard(path)
                print(path)
    except StackdError as error:
        sys.exit(f"error: {error.message}\n  hint: {error.hint}")
    for path in outdated:
        path.unlink()


def _files(architecture: Architecture, *, with_tar: bool) -> Iterator[tuple[str, bytes]]:
    assembly = Assembly(architecture, lambda step: print(f"==> {architecture.debian}: {step}", file=sys.stderr))
    stem = f"stackd_{debian_version(__version__)}_{architecture.debian}"
    yield f"{stem}.deb", assembly.debian_package()
    if with_tar:
        yield f"{stem}.tar.zst", assembly.tar_archive()


def _own_architecture() -> str:
    machine = platform.machine()
    for architecture in ARCHITECTURES.values():
        if machine in (architecture.machine, architecture.debian):  # macOS says arm64
            return architecture.debian
    sys.exit(f"error: there is no package for {machine}\n  hint: pass --architectures with {' or '.join(ARCHITECTURES)}")


if __name__ == "__main__":
    main()
