"""Runs `make demo` and the commands of docs/getting-started/concepts.md on a minimal Debian system, with and without root."""

from __future__ import annotations

import re
from collections.abc import Iterator
from typing import NamedTuple

import pytest

from tests.support.hosts.bare_debian import CHECKOUT, PYTHON, BareDebian, bare_debian

pytestmark = [pytest.mark.long, pytest.mark.needs("root", "net", "debootstrap"), pytest.mark.timeout(1500)]

ROOT, USER = 0, 1000

BACKGROUND = "stackd up "
ALL_RUN = r"stackd service ls | grep -E ' ([1-9][0-9]*)/\1 '"


@pytest.fixture(scope="module")
def machine() -> Iterator[BareDebian]:
    with bare_debian() as machine:
        made = machine.run("make env", seconds=600)
        assert made.returncode == 0, made.stderr
        yield machine


def test_demo_works_on_bare_debian_with_git_and_installs_no_development_tools() -> None:
    with bare_debian("git") as machine:
        for user in (USER, ROOT):
            ended = machine.run("make demo ARGS=--once", user=user, seconds=600)
            assert ended.returncode == 0, ended.stdout + ended.stderr
            assert "http://127.0.0.1:8080/ responds: Hello from stackd" in ended.stdout
            assert "Everything is down." in ended.stdout
        assert machine.run("test ! -e .venv && test ! -e build/demo/bin/pytest").returncode == 0


@pytest.mark.parametrize("target", ["demo", "test"])
def test_make_says_how_to_get_python_if_there_is_only_debians(machine: BareDebian, target: str) -> None:
    ended = machine.run(f"mount --bind /dev/null $(realpath {PYTHON}); make --always-make {target}", user=ROOT)
    assert "python3 is Python 3.11, and stackd needs 3.14" in ended.stderr
    assert "run: packaging/get-python.sh\n" in ended.stderr


@pytest.mark.parametrize("user", [ROOT, USER])
def test_commands_for_one_machine_work_on_bare_debian(machine: BareDebian, user: int) -> None:
    page = (CHECKOUT / "docs/getting-started/concepts.md").read_text()
    output = run_documented_commands(machine, user, page.partition("\n## Try it on one machine\n")[2].partition("\n## ")[0])
    assert "hello_web.1" in output["stackd service ps hello_web"]
    assert "broken_web" in output["stackd plan -f /tmp/bad.yaml"]
    assert output["stackd apply -f /tmp/bad.yaml; echo $?"].splitlines()[-1] == "6"


@pytest.mark.parametrize("user", [ROOT, USER])
def test_doctor_on_bare_debian_succeeds_and_lists_missing_packages(machine: BareDebian, user: int) -> None:
    ended = machine.run(".venv/bin/stackd doctor", user=user)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    assert "apt-get install docker.io" in ended.stdout
    assert "apt-get install git" in ended.stdout


class Step(NamedTuple):
    """A command line from the documentation, with its exit code and output."""

    line: str
    code: int
    output: str


def run_documented_commands(machine: BareDebian, user: int, text: str) -> dict[str, str]:
    """Run every command in a Markdown page in order, assert that all succeed, and return the output by command."""
    blocks = re.findall(r"^```\n(.*?)^```$", text, re.DOTALL | re.MULTILINE)
    steps = [line for block in blocks for line in block.splitlines() if line]
    ended = machine.run("\n".join(map(to_script_line, steps)), user=user, seconds=600)
    seen = parse_steps(ended.stdout)
    said = "\n".join(map(str, seen)) + ended.stderr
    assert [step.line for step in seen] == steps, said
    assert [step for step in seen if step.code] == [], said
    return {step.line.split("#")[0].strip(): step.output for step in seen}


def to_script_line(line: str) -> str:
    """Convert a documented command line to shell script. `stackd up` runs in the background."""
    command = line.partition(" #")[0]
    if line.startswith(BACKGROUND):
        command += f" > /tmp/up.log 2>&1 & until {ALL_RUN}; do sleep 0.2; done"
    return f"{command}\nprintf '\\n\\001%s\\001%s\\001' $? {quoted(line)}"


def quoted(text: str) -> str:
    return "'" + text.replace("'", "'\\''") + "'"


def parse_steps(output: str) -> list[Step]:
    parts = output.split("\001")
    return [Step(line, int(code), said.strip()) for said, code, line in zip(parts[::3], parts[1::3], parts[2::3], strict=False)]
