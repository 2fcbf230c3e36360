"""Tests that the unit written by `stackd service-unit` runs the installed daemon, and is valid for systemd."""

from __future__ import annotations

import os
import shutil
import urllib.request
from collections.abc import Iterator
from pathlib import Path

import pytest

from stackd.cli.commands.host.unit_file import SHUTDOWN_UNIT, shutdown_unit_text
from tests.integration.install.conftest import run
from tests.support.hosts.node import free_port

pytestmark = pytest.mark.needs("git")


class Home:
    """Runs the installed stackd in a temporary home directory, with the fake `systemctl` on $PATH."""

    def __init__(self, folder: Path, programs: Path) -> None:
        self.folder = folder
        self._stackd = programs / "stackd"
        (folder / "bin").mkdir()
        shutil.copy(Path(__file__).with_name("systemctl.py"), folder / "bin/systemctl")
        self._environment = {"HOME": str(folder), "PATH": f"{folder}/bin:{os.environ['PATH']}"}

    def __call__(self, *arguments: str) -> str:
        return run(self._stackd, *arguments, cwd=self.folder, env=self._environment)


@pytest.fixture
def home(programs: Path, tmp_path: Path) -> Iterator[Home]:
    home = Home(tmp_path, programs)
    yield home
    home("service-unit", "remove", "--user")
    assert "Everything is down." in home("down", "--data-dir", str(tmp_path / "data"))


def test_service_unit_keeps_tasks_and_options_across_reinstall_and_removal(home: Home) -> None:
    port, data = free_port(), home.folder / "data"
    options = ("--executor", "process", "--data-dir", str(data), "--metrics-addr", f"127.0.0.1:{port}")
    socket = ("--host", f"unix://{data}/stackd.sock")

    assert f"data in {data})" in home("service-unit", "install", "--user", *options)
    with urllib.request.urlopen(f"http://127.0.0.1:{port}/metrics", timeout=10) as metrics:
        assert b"stackd_" in metrics.read()
    # a unique loopback address, because other tests may use the default ports
    here = f"127.9.{os.getpid() >> 8 & 0xFF}.{os.getpid() & 0xFF}"
    home("cluster", "init", "--listen-addr", here, "--advertise-addr", here, *socket)
    stack = "name: s\nx-stackd: {executor: process}\nservices: {a: {image: none, command: [sleep, '1000']}}\n"
    (home.folder / "stack.yaml").write_text(stack)
    home("apply", "-f", "stack.yaml", *socket)
    first, task = home("version", "--daemon", *socket), home("service", "ps", "s_a", "-o", "name", *socket)
    assert first.count("(commit ") == 2, "both the command and the daemon know their commit"

    home("service-unit", "install", "--user")
    assert home("version", "--daemon", *socket) == first
    home("service-unit", "install", "--user", "--log-level", "warning", *options)
    assert home("version", "--daemon", *socket) != first
    assert home("service", "ps", "s_a", "-o", "name", *socket) == task

    home("service-unit", "remove", "--user")
    assert not (data / "stackd.sock").exists()
    home("service-unit", "install", "--user")
    assert home("service", "ps", "s_a", "-o", "name", *socket) == task


@pytest.mark.needs("systemd")
@pytest.mark.parametrize("scope", [(), ("--user",)])
def test_generated_units_pass_systemd_analyze_verify(programs: Path, tmp_path: Path, scope: tuple[str, ...]) -> None:
    unit = tmp_path / "stackd.service"
    unit.write_text(run(programs / "stackd", "service-unit", "install", "--dry-run", *scope))
    shutdown = tmp_path / SHUTDOWN_UNIT
    shutdown.write_text(shutdown_unit_text([str(programs / "stackd")], user=bool(scope)))
    environment = {**os.environ, "XDG_RUNTIME_DIR": str(tmp_path)}
    run("systemd-analyze", *scope, "verify", unit, shutdown, env=environment)
