"""End-to-end tests of `make demo`, and of what it and examples/README.md suggest afterwards."""

from __future__ import annotations

import os
import re
import signal
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection
from pathlib import Path

import pytest

from stackd.cli.demo.traffic import Tally
from stackd.cli.wait.poll import poll_until
from tests.support.hosts.node import free_port

pytestmark = [pytest.mark.needs("git"), pytest.mark.timeout(400)]

LIMIT_SECONDS = 180.0
README = (Path(__file__).parents[3] / "examples/README.md").read_text()


@pytest.fixture
def environment(tmp_path: Path) -> Iterator[dict[str, str]]:
    """Yield the variables of a user who has another cluster, signs commits and has no git identity."""
    (tmp_path / ".gitconfig").write_text("[user]\nuseConfigOnly = true\n[commit]\ngpgSign = true\n")
    with tempfile.TemporaryDirectory(dir="/tmp") as directory:  # the demo avoids a long TMPDIR
        yield {"PATH": os.environ["PATH"], "HOME": str(tmp_path), "TMPDIR": directory, "STACKD_CONTEXT": "production"}
        assert os.listdir(directory) == []
        assert poll_until(lambda: not processes_in(directory), LIMIT_SECONDS, 0.1), processes_in(directory)


def processes_in(directory: str) -> list[bytes]:
    found = []
    for file in Path("/proc").glob("[0-9]*/cmdline"):
        with suppress(OSError):
            found.append(file.read_bytes())
    return [one for one in found if directory.encode() in one]


@contextmanager
def demo(environment: dict[str, str], port: int, *arguments: str) -> Iterator[subprocess.Popen[str]]:
    undo_nohup = ["/usr/bin/env", "--default-signal=HUP"]
    command = [*undo_nohup, sys.executable, "-m", "stackd.cli.demo", "--port", str(port), *arguments]
    with subprocess.Popen(
        command, env=environment, stdin=subprocess.DEVNULL, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True
    ) as running:
        try:
            yield running
        finally:
            running.terminate()


def read_until(running: subprocess.Popen[str], text: str) -> str:
    assert running.stdout is not None
    output = ""
    while text not in output:
        line = running.stdout.readline()
        assert line, output
        output += line
    return output


def page(port: int) -> str:
    tally = Tally()
    tally.request(port)
    return tally.latest


def stable_lines(output: str) -> list[str]:
    """Return the lines of the demo's first three steps, without what depends on timing."""
    lines = re.sub(r"\b[0-9a-f]{12}\b|\d[\d.]*", "N", re.split(r"\n\n(?:4\.|Removing)", output)[0]).splitlines()
    return [line for line in lines if line and not re.search(r"up to date|hint:|on sale", line)]


@pytest.mark.quick
def test_demo_prints_what_the_readme_shows(environment: dict[str, str]) -> None:
    with demo(environment, free_port(), "--once") as running:
        output, _ = running.communicate(timeout=LIMIT_SECONDS)
    assert running.returncode == 0, output
    assert output.count(" requests, 0 failed") == 2
    assert re.search(r"shop_web .* 2/2 up to date, 2 running  rolled back", output), output
    shown = stable_lines(README.partition("```text\n")[2].partition("```")[0])
    assert shown
    assert [line for line in shown if line not in stable_lines(output)] == [], output


def test_suggested_commands_dashboard_and_readme_example_work_on_the_demos_node(environment: dict[str, str]) -> None:
    port, other = free_port(), free_port()
    with demo(environment, port) as running:
        advice = read_until(running, "Press Ctrl-C").partition("another terminal:\n")[2]
        enter, commands = advice.partition("\n\n")[0].split("\n", 1)
        example = README.partition("```yaml\n")[2].partition("```")[0].replace("8000", str(other))
        script = f"{enter}\ncat > files.yaml\ngit add files.yaml\n{commands}"
        subprocess.run(["sh", "-ec", script], input=example, text=True, env=environment, timeout=LIMIT_SECONDS, check=True)
        assert page(port) == "Everything is on sale"
        assert poll_until(lambda: "Directory listing" in page(other), LIMIT_SECONDS, 0.1)
        with closing(HTTPConnection(re.findall(r"Dashboard: http://([^/]+)", advice)[0])) as dashboard:
            dashboard.request("GET", "/")
            assert dashboard.getresponse().status == 200
        running.send_signal(signal.SIGINT)
        assert read_until(running, "Everything is down.") == "\nRemoving the node and the repository.\nEverything is down.\n"
        assert running.wait(LIMIT_SECONDS) == 0
    assert page(port) == page(other) == ""


@pytest.mark.parametrize(
    ("number", "moment"),
    [
        (signal.SIGTERM, "1. A node"),
        (signal.SIGKILL, " responds: "),
        pytest.param(signal.SIGHUP, "updating", marks=pytest.mark.long),
        pytest.param(signal.SIGQUIT, "$ stackd plan", marks=pytest.mark.long),
    ],
)
def test_signal_fails_the_check_and_leaves_nothing_behind(environment: dict[str, str], number: int, moment: str) -> None:
    port = free_port()
    with demo(environment, port, "--once") as running:
        read_until(running, moment)
        running.send_signal(number)
        assert running.wait(LIMIT_SECONDS) == (-number if number == signal.SIGKILL else 130)
    if number == signal.SIGKILL:
        assert poll_until(lambda: not os.listdir(environment["TMPDIR"]), LIMIT_SECONDS, 0.1)
    assert page(port) == ""


def test_demo_says_how_to_install_a_missing_git(environment: dict[str, str]) -> None:
    with demo(environment | {"PATH": environment["HOME"]}, free_port()) as running:
        assert "git is not installed" in read_until(running, "apt-get install git")
        assert running.wait(LIMIT_SECONDS) == 1
