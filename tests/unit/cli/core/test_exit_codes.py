"""Tests of the CLI's exit codes, error output, usage errors, help and interruption."""

from __future__ import annotations

import json
import platform
import ssl
from collections.abc import Iterator
from pathlib import Path

import click
import pytest

from stackd import __version__
from stackd.api.control.service import DownProgress, DownRequest
from stackd.base.errors import NotFound, Position, Refused, StackdError, Unavailable
from stackd.cli.core.errors import RolledBack, RolloutFailed, RolloutTimedOut, exit_code
from stackd.cli.main import cli
from tests.support.fakes.cli_runner import CliRunner


@pytest.mark.parametrize(
    ("error", "code"),
    [
        (StackdError("a.b", "no"), 1),
        (NotFound("a.b", "no"), 1),
        (Unavailable("a.b", "no"), 1),
        (Refused("a.b", "no"), 3),
        (RolloutTimedOut("a.b", "no"), 4),
        (RolloutFailed("a.b", "no"), 5),
        (RolledBack("a.b", "no"), 6),
        (click.UsageError("no"), 64),
        (click.exceptions.Exit(2), 2),
        (KeyboardInterrupt(), 130),
        (click.Abort(), 130),
    ],
)
def test_exit_code_maps_each_error_type(error: BaseException, code: int) -> None:
    assert exit_code(error) == code


def test_cli_prints_errors_as_text_with_a_hint(stackd: CliRunner) -> None:
    stackd.control.failure = Unavailable("api.no_daemon", "no daemon answers", hint="start one with `stackd up DIR`")
    ended = stackd("service", "ls")
    assert (ended.code, ended.out) == (1, "")
    assert ended.err == "error[api.no_daemon]: no daemon answers\n  hint: start one with `stackd up DIR`\n"


def test_cli_prints_errors_as_json_with_output_json(stackd: CliRunner) -> None:
    stackd.control.failure = StackdError("a.b", "no", position=Position("f.yaml", 3, 5), hint="do")
    assert json.loads(stackd("service", "ls", "-o", "json").err) == {
        "apiVersion": "stackd/v1",
        "kind": "Error",
        "code": "a.b",
        "message": "no",
        "hint": "do",
        "file": "f.yaml",
        "line": 3,
        "column": 5,
    }


def test_cli_prints_usage_errors_as_json_with_output_json(stackd: CliRunner) -> None:
    ended = stackd("service", "ls", "-o", "json", "--nothing")
    assert ended.code == 64
    assert json.loads(ended.err)["code"] == "cli.usage"


@pytest.mark.parametrize("arguments", [("service", "ls", "--nothing"), ("nothing",), ("service", "ls", "-o", "xml"), ()])
def test_usage_error_exits_with_64(stackd: CliRunner, arguments: tuple[str, ...]) -> None:
    ended = stackd(*arguments)
    assert ended.code == 64
    assert "stackd" in ended.err


def test_cli_suggests_a_correction_for_a_misspelled_command(stackd: CliRunner) -> None:
    assert "Did you mean 'service'?" in stackd("servce", "ls").err


def test_host_option_overrides_the_stackd_host_environment_variable(stackd: CliRunner) -> None:
    stackd("service", "ls")
    stackd("service", "ls", "--host", "unix:///elsewhere.sock")
    assert stackd.control.hosts == ["unix:///run/stackd.sock", "unix:///elsewhere.sock"]


def test_ctrl_c_exits_with_130_and_says_that_the_rollout_continues(stackd: CliRunner, monkeypatch: pytest.MonkeyPatch) -> None:
    from tests.support.fakes.control_service import a_service

    stackd.control.service_list = (a_service(),)

    def interrupted(*_: object) -> Iterator[object]:
        raise KeyboardInterrupt

    monkeypatch.setattr("stackd.cli.wait.rollout.watch_services", interrupted)
    ended = stackd("service", "scale", "shop_web=4")
    assert ended.code == 130
    assert ended.err == "interrupted: the rollout continues; run `stackd status` to check its progress\n"


def test_broken_stdout_pipe_exits_with_0(stackd: CliRunner, monkeypatch: pytest.MonkeyPatch) -> None:
    def gone(*_: object, **__: object) -> None:
        raise BrokenPipeError

    forgotten: list[bool] = []
    monkeypatch.setattr("stackd.cli.main._discard_stdout", lambda: forgotten.append(True))
    monkeypatch.setattr("click.echo", gone)
    assert stackd("service", "ls").code == 0
    assert forgotten == [True]


def test_version_does_not_connect_to_the_daemon(stackd: CliRunner) -> None:
    assert stackd("version").out.split()[:2] == ["stackd", __version__]
    assert stackd("version").out.endswith(
        f" on Python {platform.python_version()} with OpenSSL {ssl.OPENSSL_VERSION.split()[1]}\n"
    )
    assert stackd.control.hosts == []


def test_version_daemon_prints_the_daemon_version(stackd: CliRunner) -> None:
    assert stackd("version", "--daemon").out.splitlines()[1] == f"daemon {__version__} (pid 77, data in /var/lib/stackd)"
    assert json.loads(stackd("version", "--daemon", "-o", "json").out)["daemon"]["pid"] == 77


def test_down_stops_the_daemon_of_the_given_data_directory(stackd: CliRunner) -> None:
    stackd.control.down_progress = (DownProgress(remaining=3), DownProgress(remaining=0, done=True))
    ended = stackd("down", "--data-dir", "/srv/node")
    assert (ended.out, ended.err) == ("Everything is down.\n", "3 tasks left\n")
    assert stackd.control.hosts == ["unix:///srv/node/stackd.sock"]
    assert stackd.control.requests == [DownRequest(remove=True)]


def test_down_stops_the_daemon_named_by_the_stackd_host_environment_variable(stackd: CliRunner) -> None:
    stackd.environment["STACKD_HOST"] = "unix:///srv/node/stackd.sock"
    stackd.control.down_progress = (DownProgress(remaining=0, done=True),)
    assert stackd("down").out == "Everything is down.\n"
    assert stackd.control.hosts == ["unix:///srv/node/stackd.sock"]


def test_down_reports_a_missing_data_directory(stackd: CliRunner, tmp_path: Path) -> None:
    stackd.control.failure = Unavailable("api.no_daemon", "no daemon answers")
    assert stackd("down", "--data-dir", str(tmp_path / "data")).out == f"No node found: {tmp_path / 'data'} does not exist.\n"


def test_down_keep_tasks_stops_only_the_daemon(stackd: CliRunner) -> None:
    stackd.control.down_progress = (DownProgress(remaining=3, done=True),)
    assert stackd("down", "--keep-tasks").out == "The daemon has stopped.\n"
    assert stackd.control.requests == [DownRequest(remove=False)]


@pytest.mark.parametrize(
    "arguments",
    [
        ("up", ".", "--git", "https://git.example.org/ops.git"),
        ("up", ".", "--ref", "main"),
        ("up", "--executor", "magic"),
        ("up", "--interval", "soon"),
        ("up", "/no/such/directory"),
    ],
)
def test_up_rejects_invalid_or_conflicting_options(stackd: CliRunner, arguments: tuple[str, ...]) -> None:
    assert stackd(*arguments).code == 64


@pytest.mark.parametrize("shell", ["bash", "zsh", "fish"])
def test_shell_completion_script_sets_the_environment_variable_that_requests_completions(stackd: CliRunner, shell: str) -> None:
    ended = stackd("completion", shell)
    assert ended.code == 0
    assert "_STACKD_COMPLETE" in ended.out


def _commands(group: click.Group, path: tuple[str, ...] = ()) -> Iterator[tuple[str, ...]]:
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield (*path, name)
        if isinstance(command, click.Group):
            yield from _commands(command, (*path, name))


@pytest.mark.parametrize("path", list(_commands(cli)), ids=" ".join)
def test_help_of_every_command_ends_with_an_example(stackd: CliRunner, path: tuple[str, ...]) -> None:
    ended = stackd(*path, "--help")
    assert ended.code == 0
    assert ended.out.splitlines()[-1].startswith("    stackd") or 'eval "$(stackd' in ended.out
    assert "Example" in ended.out
