"""A copy of `.ci/run` that installs nothing, and whose stages run what a test gives them."""

import os
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).parents[3]

STAGES = """
SEARCHES=(explore)
RELEASE=(test)
DEFAULT=(${DEFAULT_STAGES:-test})
SCHEDULED=(seeds)
BY_TEST=(test)
SAMPLE_SECONDS=${SAMPLE_FOR:-$SAMPLE_SECONDS}
RUN_SECONDS=${RUN_FOR:-$RUN_SECONDS}
stage_seeds() { echo ran seeds; }
install_base() { :; }
install_test_programs() { echo installed test programs; }
install_debian() { echo installed "$@"; }
make_env() { :; }
stage_explore() { echo ran explore; eval "$DURING_SEARCH"; }
stage_test() { echo ran test; eval "$DURING_TEST"; }
stages=()
"""


def copy_of_ci(folder):
    """Copy the script into `folder`, and return a function that runs it."""
    shutil.copytree(ROOT / ".ci", folder / ".ci")
    shutil.copy(ROOT / ".python-version", folder)
    (folder / "tests/support").mkdir(parents=True)
    shutil.copy(ROOT / "tests/support/cpu_time.py", folder / "tests/support")
    script = folder / ".ci/run"
    before, after = script.read_text().split("\nstages=()\n")
    script.write_text(before + STAGES + after)

    def run(arguments="release", during_test="", during_search="", **variables):
        variables |= {"PATH": os.environ["PATH"], "DURING_TEST": during_test, "DURING_SEARCH": during_search}
        return subprocess.run([script, *arguments.split()], env=variables, capture_output=True, text=True, check=False)

    return run


def stages_of(done):
    return sorted(line.split()[1] for line in done.stdout.splitlines() if line.startswith("ran "))


def commit_all(folder):
    """Commit the folder's files, apart from what runs leave there, and return the commit's short hash."""
    (folder / ".gitignore").write_text("build\n__pycache__\n.hypothesis\n")
    git = ["git", "-C", folder, "-c", "user.name=test", "-c", "user.email=test@example.org"]
    for arguments in (["init"], ["add", "."], ["commit", "--allow-empty", "--message", "Change"]):
        subprocess.run([*git, *arguments], check=True, capture_output=True)
    return subprocess.check_output([*git, "rev-parse", "HEAD"], text=True)[:9]
