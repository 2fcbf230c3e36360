"""Tests of `stackd service-unit`: the unit file, the environment file and the calls to a fake `systemctl`."""

from __future__ import annotations

from pathlib import Path
from types import SimpleNamespace

import pytest

from stackd.api.control.service import VERSION, VersionResponse
from stackd.api.node import STOP_TASKS, StopTasksProgress
from stackd.api.rpc.method import Empty
from stackd.base.errors import Unavailable
from stackd.cli.commands.host import service_unit, unit_file
from stackd.cli.wait import poll
from stackd.daemon import main as daemon_main
from stackd.raft.directory import DirectoryLock
from tests.support.fakes.cli_runner import CliRunner

SHIPPED = Path(__file__).parents[5] / "packaging" / "stackd.service"


class Host:
    """A home directory with a fake `systemctl` that records its arguments and can be made to fail with a message."""

    def __init__(self, folder: Path) -> None:
        self.unit = folder / ".config/systemd/user/stackd.service"
        self.options = folder / ".config/stackd/daemon.env"
        self._calls = folder / "calls"
        self.unknown = "nothing"
        self._program = folder / "bin/systemctl"
        self._program.parent.mkdir()
        self.set_error("")

    def set_error(self, words: str) -> None:
        failing = f"echo '{words}' >&2; exit 1" if words else ""
        self._program.write_text(f'#!/bin/sh\necho "$@" >> {self._calls}\n{failing}\ntest "$2" != "{self.unknown}"\n')
        self._program.chmod(0o755)

    def set_state(self, state: str) -> None:
        """Make `systemctl is-system-running` print `state`."""
        self._program.write_text(f"#!/bin/sh\necho {state}\nexit 1\n")

    def set_properties(self, properties: str) -> None:
        """Make `systemctl show` print `properties`."""
        self._program.write_text(f'#!/bin/sh\necho "$@" >> {self._calls}\necho {properties}\n')

    def was_called(self, words: str) -> bool:
        return words in self._calls.read_text()

    def calls(self) -> list[str]:
        """Return the `systemctl` calls made since this method was last called."""
        lines = self._calls.read_text().splitlines() if self._calls.exists() else []
        self._calls.unlink(missing_ok=True)
        return lines


@pytest.fixture
def host(tmp_path: Path, stackd: CliRunner, monkeypatch: pytest.MonkeyPatch) -> Host:
    host = Host(tmp_path)
    monkeypatch.setenv("PATH", f"{tmp_path}/bin:/usr/bin:/bin")
    stackd.environment = {"HOME": str(tmp_path)}
    return host


def test_packaged_unit_file_matches_the_generated_one() -> None:
    assert SHIPPED.read_text() == unit_file.unit_text(unit_file.PROGRAM_ON_PATH), (
        "change both: the text is in cli/commands/host/unit_file.py"
    )


def test_unit_file_refers_to_stackd_by_its_absolute_path(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.chdir(tmp_path)
    assert unit_file.program("bin/stackd", "/opt/python") == (f"{tmp_path}/bin/stackd",)
    assert unit_file.program("/lib/stackd/cli/__main__.py", "/opt/python") == ("/opt/python", "-P", "-m", "stackd.cli")
    assert 'ExecStart="/srv/my tools/100%%/stackd" daemon ' in unit_file.unit_text(("/srv/my tools/100%/stackd",))


@pytest.mark.parametrize(
    "options", [("--log-level", "debug"), ("--data-dir", '/srv/a "b" $c\\d `e'), ("--data-dir", "it's"), ()]
)
def test_daemon_options_round_trip_through_the_environment_file(options: tuple[str, ...]) -> None:
    assert unit_file.options_in(unit_file.with_options("", options)) == options


def test_setting_daemon_options_replaces_only_their_line_in_the_environment_file() -> None:
    before = '# proxies\nHTTPS_PROXY=http://proxy:3128\nSTACKD_OPTIONS="--log-level \\\n  debug"\nMORE_STACKD_OPTIONS=x'
    after = unit_file.with_options(before, ("--metrics-addr", "10.0.0.1:9323"))
    assert after == (
        '# proxies\nHTTPS_PROXY=http://proxy:3128\nMORE_STACKD_OPTIONS=x\nSTACKD_OPTIONS="--metrics-addr 10.0.0.1:9323"\n'
    )


def test_service_unit_install_starts_the_service_and_prints_the_daemon_pid(stackd: CliRunner, host: Host) -> None:
    ended = stackd("service-unit", "install", "--user", "--metrics-addr", "127.0.0.1:9323")
    assert ended.code == 0, ended.err
    assert "is running as a service (pid " in ended.out
    assert "WantedBy=default.target" in host.unit.read_text()
    assert host.options.read_text() == 'STACKD_OPTIONS="--metrics-addr 127.0.0.1:9323"\n'
    assert host.calls() == [
        "--user show-environment",
        "--user is-active stackd.service",
        "--user daemon-reload",
        "--user enable stackd.service",
        "--user restart stackd.service",
    ]


def test_service_unit_reinstall_keeps_options_and_restarts_only_on_a_change(stackd: CliRunner, host: Host) -> None:
    stackd("service-unit", "install", "--user", "--log-level", "debug")
    host.calls()
    assert stackd("service-unit", "install", "--user").code == 0
    assert host.calls()[-1] == "--user start stackd.service"
    assert host.options.read_text() == 'STACKD_OPTIONS="--log-level debug"\n'

    host.unit.write_text("[Service]\nExecStart=/bin/mine\n")
    assert stackd("service-unit", "install", "--user").code == 0
    assert host.calls()[-1] == "--user restart stackd.service"
    assert host.unit.with_name("stackd.service~").read_text() == "[Service]\nExecStart=/bin/mine\n"


def test_service_unit_install_refuses_while_a_manually_started_daemon_runs(stackd: CliRunner, host: Host) -> None:
    host.unknown = "is-active"
    host.set_error("")
    ended = stackd("service-unit", "install", "--user")
    assert ended.code == 3
    assert "error[cli.unit.second]: a daemon is already running on " in ended.err
    assert "stackd down --keep-tasks" in ended.err
    assert not host.unit.exists()


@pytest.mark.parametrize("wrong", [["--log-level", "loud"], ["--nothing"], ["--data-dir", "here"], ["word"]])
def test_service_unit_install_rejects_invalid_daemon_options_before_writing_files(
    stackd: CliRunner, host: Host, wrong: list[str]
) -> None:
    assert stackd("service-unit", "install", "--user", *wrong).code == 64
    assert (host.unit.exists(), host.options.exists(), host.calls()) == (False, False, [])


def test_service_unit_install_without_systemd_writes_nothing_and_gives_a_hint(stackd: CliRunner, host: Host) -> None:
    host.set_error("System has not been booted with systemd")
    ended = stackd("service-unit", "install", "--user")
    assert ended.code == 1
    assert "error[cli.unit.no_systemd]" in ended.err
    assert "configure that to run `stackd daemon`" in ended.err
    assert not host.unit.exists()


def test_service_unit_install_points_to_the_journal_if_the_daemon_does_not_respond(
    stackd: CliRunner, host: Host, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(service_unit, "START_SECONDS", 0.0)
    stackd.control.handlers[VERSION] = _unavailable
    ended = stackd("service-unit", "install", "--user", "--data-dir", "/srv/elsewhere")
    assert ended.code == 1
    assert "the daemon on /srv/elsewhere is not responding" in ended.err
    assert "journalctl --user --unit stackd.service" in ended.err


def _unavailable(_request: Empty) -> VersionResponse:
    from stackd.base.errors import Unavailable

    raise Unavailable("api.no_daemon", "no daemon answers")


def test_service_unit_dry_run_prints_the_unit_and_changes_nothing(stackd: CliRunner, host: Host) -> None:
    ended = stackd("service-unit", "install", "--dry-run", "--root", str(host.unit.parents[4]))
    assert (ended.code, ended.err) == (0, "")
    assert "WantedBy=multi-user.target" in ended.out
    assert host.calls() == []


def test_service_unit_install_into_a_root_directory_enables_the_unit_without_starting_it(
    stackd: CliRunner, host: Host, tmp_path: Path
) -> None:
    root = tmp_path / "image"
    root.mkdir()
    assert stackd("service-unit", "install", "--root", str(root), "--log-level", "debug").code == 0
    assert "WantedBy=multi-user.target" in (root / "etc/systemd/system/stackd.service").read_text()
    assert (root / "etc/default/stackd").read_text() == 'STACKD_OPTIONS="--log-level debug"\n'
    assert host.calls() == [f"--root {root} --version", f"--root {root} enable stackd.service"]


def test_service_unit_remove_stops_the_service_and_is_idempotent(stackd: CliRunner, host: Host) -> None:
    stackd("service-unit", "install", "--user")
    host.calls()
    assert stackd("service-unit", "remove", "--user").out == f"Removed {host.unit}.\n"
    assert host.calls() == [
        "--user show-environment",
        "--user disable --now stackd.service",
        "--user stop stackd-shutdown.service",
        "--user daemon-reload",
    ]
    assert list(host.unit.parent.iterdir()) == []
    assert stackd("service-unit", "remove", "--user").out == f"{host.unit} does not exist.\n"
    assert host.calls() == []


def test_packaged_shutdown_unit_matches_the_generated_one() -> None:
    assert SHIPPED.with_name(unit_file.SHUTDOWN_UNIT).read_text() == unit_file.shutdown_unit_text(unit_file.PROGRAM_ON_PATH)


@pytest.mark.parametrize(("state", "stops"), [("running", False), ("degraded", False), ("stopping", True), ("offline", True)])
def test_shutdown_unit_stops_tasks_only_while_the_host_shuts_down(
    stackd: CliRunner, host: Host, state: str, stops: bool
) -> None:
    stackd.control.handlers[STOP_TASKS] = lambda _: iter([StopTasksProgress(done=True)])
    host.set_state(state)
    (line,) = (line for line in unit_file.shutdown_unit_text(["stackd"]).splitlines() if line.startswith("ExecStop="))
    ended = stackd(*line.replace("$STACKD_OPTIONS", "--log-level debug --data-dir /srv/stackd").split()[1:])
    assert (ended.code, "All tasks have stopped" in ended.out, bool(stackd.control.requests)) == (0, stops, stops)


def test_stop_tasks_fails_if_a_task_is_left_or_an_option_is_unknown(stackd: CliRunner) -> None:
    stackd.control.handlers[STOP_TASKS] = lambda _: iter([StopTasksProgress(running=("shop_db.1",), done=True)])
    assert stackd("service-unit", "stop-tasks", "--dry-run").code == 64
    assert stackd.control.requests == []
    ended = stackd("service-unit", "stop-tasks")
    assert (ended.code, "shop_db.1" in ended.err) == (1, True)


def test_service_unit_install_keeps_waiting_for_a_slow_daemon_that_has_not_failed(stackd, host, monkeypatch):
    running_daemon = service_unit._running_daemon
    monkeypatch.setattr(service_unit, "START_SECONDS", 0.0)
    monkeypatch.setattr(
        service_unit, "_running_daemon", lambda *args: running_daemon(*args) if host.was_called("NRestarts") else None
    )
    host.set_properties("SubState=running NRestarts=1")
    assert "error[cli.unit.silent]" in stackd("service-unit", "install", "--user").err
    host.calls()
    host.set_properties("SubState=running NRestarts=0")
    ended = stackd("service-unit", "install", "--user")
    assert (ended.code, "is still starting" in ended.err) == (0, True)


def test_stop_tasks_waits_for_a_daemon_that_has_locked_the_directory_but_does_not_listen_yet(stackd, tmp_path, monkeypatch):
    def no_daemon(request):
        raise Unavailable("api.no_daemon", "no daemon is listening")

    stackd.control.handlers[STOP_TASKS] = no_daemon
    directory = tmp_path / "starting"
    lock = DirectoryLock.acquire(directory)
    monkeypatch.setattr(daemon_main, "_set_up_process", lambda options: None)
    monkeypatch.setattr(poll, "time", SimpleNamespace(monotonic=lambda: 0.0, sleep=lambda seconds: lock.release()))
    ended = stackd("service-unit", "stop-tasks", "--data-dir", str(directory))
    assert (ended.code, "All tasks have stopped" in ended.out) == (0, True), ended.err
