"""The package's committed parts agree with the rest of the project."""

import re
import runpy
import subprocess
import sys
from pathlib import Path

import pytest

from stackd.packager.interpreter import OMITTED_MODULES, PACKAGES
from stackd.packager.python_lock import archives_for, parse_lock, python_minor
from stackd.packager.target import ARCHITECTURES

ROOT = Path(__file__).parents[3]
LOCK = (ROOT / "packaging/python.lock").read_text()


@pytest.mark.parametrize("architecture", ARCHITECTURES.values(), ids=ARCHITECTURES)
def test_the_lock_pins_the_projects_python_and_its_libraries(architecture):
    archives = archives_for(LOCK, architecture)
    assert tuple(archive.name for archive in archives) == PACKAGES, "run `make lock`"
    assert f"3.{python_minor(archives)}" == (ROOT / ".python-version").read_text().strip()
    assert all(re.fullmatch("[0-9a-f]{64}", archive.sha256) for archive in archives)


def test_an_architecture_with_an_older_version_is_reported():
    lock = "0 linux-64 python 3.14.10 a\n0 linux-aarch64 python 3.14.9 b\n0 linux-64 zstd 1 a\n0 linux-aarch64 zstd 1 b"
    lags = runpy.run_path(str(ROOT / "packaging/lock_python.py"))["lags"]
    assert list(lags(parse_lock(lock))) == ["arm64 lags: it has python 3.14.9, and amd64 has 3.14.10"]


def test_stackd_imports_no_module_that_the_package_omits():
    omitted = re.compile(rf"^ *(import|from) ({'|'.join(OMITTED_MODULES)})\b", re.MULTILINE)
    assert [path for path in (ROOT / "stackd").rglob("*.py") if omitted.search(path.read_text())] == []


def test_the_packager_needs_no_library():
    subprocess.run([sys.executable, "-S", "-m", "stackd.packager", "--help"], cwd=ROOT, check=True, capture_output=True)


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_the_completion_scripts_are_those_that_the_command_prints(shell):
    path = f"packaging/deb/completion.{shell}"
    printed = subprocess.check_output([sys.executable, "-m", "stackd.cli", "completion", shell], text=True)
    assert (ROOT / path).read_text() == printed, f"run `stackd completion {shell} >{path}`"
