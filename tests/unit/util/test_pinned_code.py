"""After its code is pinned, a process loads the same version whatever happens to the installed files."""

from __future__ import annotations

import compileall
import shutil
import subprocess
import sys
from pathlib import Path

import pytest
import rpds

PROGRAM = """
import pathlib, shutil, sys
from stackd.util.pinned_code import pin
import shop

pin(["shop", "rpds", "not_installed"], sys.argv[1])
shutil.rmtree("shop")
shutil.rmtree("rpds")
if sys.argv[2] == "replaced":
    shutil.move("new", "shop")

import rpds, shop.cart.total
print(shop.cart.total.VERSION, pathlib.Path(shop.cart.total.__file__).relative_to(pathlib.Path.cwd()), len(rpds.List([1])))
"""


def install(folder: Path, version: str) -> None:
    (folder / "cart").mkdir(parents=True)
    (folder / "__init__.py").touch()
    (folder / "cart" / "__init__.py").touch()
    (folder / "cart" / "total.py").write_text(f"VERSION = {version!r}")


def run(folder: Path, directory: Path, upgrade: str) -> subprocess.CompletedProcess[str]:
    install(folder / "new", "newer")
    compileall.compile_dir(folder / "new", quiet=1)
    shutil.copytree(Path(rpds.__file__).parent, folder / "rpds")  # a small package with an extension module
    command = [sys.executable, "-c", PROGRAM, str(directory), upgrade]
    done = subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    return done


@pytest.mark.parametrize("upgrade", ["replaced", "removed"])
@pytest.mark.parametrize("bytecode", ["current", "stale", "none"])
def test_late_import_loads_the_version_that_was_pinned(tmp_path: Path, upgrade: str, bytecode: str) -> None:
    install(tmp_path / "shop", "oldest" if bytecode == "stale" else "old")
    if bytecode != "none":
        compileall.compile_dir(tmp_path / "shop", quiet=1)
    if bytecode == "stale":
        (tmp_path / "shop" / "cart" / "total.py").write_text("VERSION = 'old'")
    done = run(tmp_path, tmp_path, upgrade)
    assert done.stdout == "old shop/cart/total.py 1\n"
    assert done.stderr == ""


def test_code_is_pinned_in_memory_with_a_warning_if_the_disk_refuses_it(tmp_path: Path) -> None:
    install(tmp_path / "shop", "old")
    done = run(tmp_path, tmp_path / "missing", "replaced")
    assert done.stdout == "old shop/cart/total.py 1\n"
    assert "the copy stays in memory" in done.stderr


def test_standard_library_of_the_packages_own_python_outlasts_its_files(tmp_path: Path) -> None:
    """Emptying the search paths stands for a package with another version of Python."""
    program = """if True:
        import sys
        from stackd.daemon import packages
        from stackd.util.pinned_code import pin

        assert packages.replaceable_packages() == packages.DAEMON_PACKAGES
        packages.HOME, packages.DAEMON_PACKAGES = sys.base_prefix, ()
        pin(packages.replaceable_packages(), sys.argv[1])
        sys.path.clear()
        sys.modules["encodings"].__path__.clear()
        import csv, xml.dom.minidom, zoneinfo
        assert "bücher".encode("idna") == b"xn--bcher-kva"
    """
    subprocess.run([sys.executable, "-c", program, tmp_path], check=True)
