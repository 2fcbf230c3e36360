"""The README's commands and the example pipelines use the Python in `.python-version`, or say how to get it."""

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from stackd import __version__

ROOT = Path(__file__).parents[3]
WANTED = (ROOT / ".python-version").read_text().strip()
COMMAND = f"python{WANTED}"


def version(text):
    return f"import sys; sys.version_info = {tuple(map(int, text.split('.')))}"


OLD, RIGHT, NEWER = version("3.11"), version(WANTED), version("3.99")
WITHOUT_VENV = f"{RIGHT}; sys.modules['ensurepip'] = None"
UNSELECTED_SHIM = "import sys; sys.exit(127)"
GET_IT = "run: packaging/get-python.sh"


def run(home, programs, *command):
    """Run a script with only `programs` installed. Each is an interpreter that runs its setup before the code after -c."""
    for name, setup in programs.items():
        program = home / name
        program.parent.mkdir(parents=True, exist_ok=True)
        program.write_text(f'#!/bin/sh\nexec {sys.executable} -S -c "{setup}; $2"\n')
        program.chmod(0o755)
    variables = {"PATH": str(home), "HOME": str(home)}
    return subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("programs", "chosen"),
    [
        ({"python3": NEWER, COMMAND: RIGHT}, COMMAND),
        ({"python3": OLD, f".local/bin/{COMMAND}": RIGHT}, f"~/.local/bin/{COMMAND}"),
        (
            {COMMAND: UNSELECTED_SHIM, f".pyenv/versions/{WANTED}.8/bin/python3": RIGHT},
            f"~/.pyenv/versions/{WANTED}.8/bin/python3",
        ),
        ({"python3": NEWER, COMMAND: UNSELECTED_SHIM}, "python3"),
    ],
    ids=["on the PATH", "from get-python.sh", "in pyenv", "none"],
)
def test_make_prefers_an_installed_python_of_the_right_version(tmp_path, programs, chosen):
    assert run(tmp_path, programs, "packaging/find-python.sh").stdout.strip() == chosen.replace("~", str(tmp_path))


@pytest.mark.parametrize(
    ("programs", "cause", "hint"),
    [
        ({}, "python3 was not found", GET_IT),
        ({"python3": OLD}, f"python3 is Python 3.11, and stackd needs {WANTED}", GET_IT),
        ({"python3": OLD, COMMAND: RIGHT}, f"needs {WANTED}", f"repeat the command with PYTHON={COMMAND}"),
        ({"python3": NEWER}, "needs a C compiler", GET_IT),
        ({"python3": WITHOUT_VENV}, "has no venv module", f"sudo apt install {COMMAND}-venv"),
    ],
    ids=["missing", "old", "old beside the right one", "newer without a compiler", "without venv"],
)
def test_unusable_python_is_named_with_a_remedy(tmp_path, programs, cause, hint):
    result = run(tmp_path, programs, "packaging/check-python.sh", "python3")
    assert result.returncode == 1
    assert cause in result.stderr
    assert hint in result.stderr


@pytest.mark.parametrize("programs", [{"python3": RIGHT}, {"python3": NEWER, "cc": "pass"}], ids=["right", "newer"])
def test_supported_python_passes_silently(tmp_path, programs):
    result = run(tmp_path, programs, "packaging/check-python.sh", "python3")
    assert (result.returncode, result.stderr) == (0, "")


def test_pip_on_an_old_python_says_how_to_get_the_right_one():
    program = f"import runpy, setuptools.command.build_py, setuptools.command.sdist; {OLD}; runpy.run_path('setup.py')"
    result = subprocess.run([sys.executable, "-c", program], cwd=ROOT, capture_output=True, text=True, check=False)
    assert f"this is Python 3.11, and it needs {WANTED}" in result.stderr
    assert result.stderr.endswith(": packaging/get-python.sh\n")


def test_getting_python_replaces_no_other_installation(tmp_path):
    (tmp_path / "bin").mkdir()
    (tmp_path / "bin" / COMMAND).write_text("the user's own")
    result = subprocess.run([ROOT / "packaging/get-python.sh", tmp_path], capture_output=True, text=True, check=False)
    assert f"{COMMAND} exists" in result.stderr
    assert (tmp_path / "bin" / COMMAND).read_text() == "the user's own"


@pytest.mark.long
def test_downloaded_python_is_chosen_and_can_create_an_environment(tmp_path):
    variables = os.environ | {"HOME": str(tmp_path), "PATH": "/usr/bin:/bin"}
    script = 'packaging/get-python.sh; "$(packaging/find-python.sh)" -m venv ~/venv'
    subprocess.run(["sh", "-ec", script], cwd=ROOT, env=variables, check=True)
    assert (tmp_path / "venv/lib" / COMMAND / "site-packages/pip").is_dir()


@pytest.mark.parametrize("forge", ["forgejo", "github", "gitlab"])
def test_example_pipeline_selects_the_python_and_pins_the_newest_release(forge):
    text = (ROOT / f"examples/ci/{forge}.yml").read_text()
    assert set(re.findall(r'python(?:-version: "|[: ])?(3\.\d+)', text)) == {WANTED}
    headings = re.findall(r"^## (\d+\.\d+\.\d+)", (ROOT / "CHANGELOG.md").read_text(), re.MULTILINE)
    releases = headings[:2] if "dev" in __version__ else headings[:1]
    assert re.search(r"STACKD_PACKAGE: \S+@v(\S+)", text)[1] in releases
