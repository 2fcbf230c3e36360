"""Runs cases_unprivileged.py without privileges: as the current user, or as `nobody` if the current user is root."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support.hosts.other_user import NOBODY, ROOT, Program, as_user, program_for

CASES = Path(__file__).with_name("cases_unprivileged.py")


@pytest.fixture
def directory() -> Iterator[Path]:
    with tempfile.TemporaryDirectory(prefix="stackd-test-") as made:  # also removes overlayfs's unreadable work directories
        if os.geteuid() == 0:
            os.chown(made, NOBODY, NOBODY)
        yield Path(made)


def test_process_executor_works_for_an_unprivileged_user(directory: Path) -> None:
    uid = NOBODY if os.geteuid() == 0 else os.geteuid()
    program = program_for(uid)
    done = run_cases(directory, [program.python], program, **as_user(uid))
    assert done.returncode == 0, done.stdout + done.stderr
    assert "passed" in done.stdout


@pytest.mark.needs("root")
def test_root_without_cap_sys_admin_is_treated_as_an_unprivileged_user(directory: Path) -> None:
    """Simulates root in an unprivileged container."""
    limited = ["setpriv", "--bounding-set=-sys_admin", sys.executable]
    own = Program(sys.executable, ROOT, ":".join(map(str, (ROOT, *filter(None, sys.path)))))
    done = run_cases(directory, limited, own, "-k", "plain_process or adopts or descendants or advertise")
    assert done.returncode == 0, done.stdout + done.stderr
    assert "passed" in done.stdout


def run_cases(
    directory: Path, python: list[str], program: Program, *chosen: str, **person: Any
) -> subprocess.CompletedProcess[str]:
    """Run cases_unprivileged.py with pytest, keeping its temporary files under `directory`."""
    command = [
        *python,
        "-m",
        "pytest",
        "-q",
        "-p",
        "no:cacheprovider",
        f"--rootdir={program.root}",
        f"--basetemp={directory}/tmp",
    ]
    cases = program.root / CASES.relative_to(ROOT)
    environment = {"PATH": "/usr/sbin:/usr/bin:/bin", "HOME": str(directory), **program.environment}
    environment["STACKD_REQUIRE"] = os.environ.get("STACKD_REQUIRE", "")
    return subprocess.run(
        [*command, str(cases), *chosen],
        cwd=directory,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
        timeout=115,
        **person,
    )
