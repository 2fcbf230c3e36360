"""`make demo` and `make test` check the interpreter before they install anything."""

import subprocess
import sys
from pathlib import Path

import pytest

CHECK = Path(__file__).parents[3] / "packaging" / "check-python.sh"

OLD = "import sys, platform; sys.version_info = (3, 10, 12); platform.python_version = lambda: '3.10.12'"
WITHOUT_VENV = "import sys; sys.modules['ensurepip'] = None"


def install(directory, name, setup="pass"):
    """Write an interpreter that runs `setup` before the code after -c."""
    program = directory / name
    program.write_text(f'#!/bin/sh\nexec {sys.executable} -c "{setup}; $2"\n')
    program.chmod(0o755)


def check(directory):
    return subprocess.run([CHECK, "python3"], env={"PATH": str(directory)}, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("programs", "cause", "hint"),
    [
        ({}, "python3 was not found", "install python3.11"),
        ({"python3": OLD}, "python3 is Python 3.10.12", "install python3.11"),
        ({"python3": OLD, "python3.12": "pass"}, "needs 3.11 or later", "repeat the command with PYTHON=python3.12"),
        ({"python3": WITHOUT_VENV}, "has no venv module", "sudo apt install python3."),
    ],
    ids=["missing", "old", "old beside a newer one", "without venv"],
)
def test_unusable_python_is_named_with_a_remedy(tmp_path, programs, cause, hint):
    for name, setup in programs.items():
        install(tmp_path, name, setup)
    result = check(tmp_path)
    assert result.returncode == 1
    assert cause in result.stderr
    assert hint in result.stderr


def test_supported_python_passes_silently(tmp_path):
    install(tmp_path, "python3")
    result = check(tmp_path)
    assert (result.returncode, result.stderr) == (0, "")
