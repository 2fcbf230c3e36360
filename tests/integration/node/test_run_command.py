"""`stackd run` on both executors, typed as a user does: jobs, one-off commands, terminals, pipes and interruptions."""

from __future__ import annotations

import os
import select
import signal
import subprocess
import termios
from collections.abc import Iterator
from contextlib import contextmanager

import pytest

from stackd.api.views import RunsView
from tests.integration.node.conftest import DOCKER, PROCESS
from tests.support.hosts.node import WAIT_SECONDS, CommandResult, RunningNode, running_node

STACK = """\
name: shop
x-stackd: {executor: auto}
services:
  web:
    image: python:3-alpine
    entrypoint: [env, THROUGH=entrypoint]
    command: [sh, -c, "trap 'exit 0' TERM; echo stored > /data/file; while :; do sleep 3600 & wait; done"]
    environment: {COLOR: red}
    secrets: [key]
    volumes: [data:/data]
    deploy: {update_config: {monitor: 100ms}}
  report:
    image: python:3-alpine
    command: [sh, -c, "echo first; echo KeyError >&2; exit 3"]
    deploy: {mode: replicated-job}
    x-stackd: {run: {schedule: "0 0 29 2 *", time_zone: Europe/Berlin}}
  slow:
    extends: report
    command: [sh, -c, "trap 'echo bye; exit 1' TERM; echo ready; while :; do sleep 3600 & wait; done"]
    x-stackd: {run: by-hand}
volumes: {data: {}}
secrets: {key: {file: ./key.txt}}
"""

WAITING = "trap 'echo bye; exit 1' TERM; echo ready; while :; do sleep 3600 & wait; done"


@pytest.fixture(scope="module", params=[DOCKER, PROCESS])
def shop(request: pytest.FixtureRequest) -> Iterator[RunningNode]:
    engine = request.getfixturevalue("engine") if request.param == "docker" else None
    if engine is not None:
        engine.revive()
    with running_node(request.param, engine) as node:
        node.write("shop/key.txt", "open sesame")
        node.write("shop/stack.yaml", STACK)
        node.converged("shop_web", "shop_report", "shop_slow")
        yield node


@contextmanager
def running(node: RunningNode, *arguments: str, **streams: int) -> Iterator[subprocess.Popen[bytes]]:
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.PIPE) | streams
    command = [*node.program, "run", "--host", node.host, *arguments]
    with subprocess.Popen(command, **streams, preexec_fn=_default_interrupt) as process:  # noqa: PLW1509
        try:
            yield process
        finally:
            process.kill()


def _default_interrupt() -> None:
    signal.signal(signal.SIGINT, signal.SIG_DFL)  # a test run in the background inherits SIG_IGN


def read_until(descriptor: int, wanted: bytes) -> bytes:
    shown = b""
    while wanted not in shown:
        assert select.select([descriptor], [], [], WAIT_SECONDS)[0], shown
        shown += (data := os.read(descriptor, 4096))
        assert data, shown
    return shown


def newest_one_off(node: RunningNode) -> tuple[str, RunsView]:
    found = max((one for one in node.services().values() if one.runs and one.runs.one_off_of), key=lambda one: one.version)
    return found.name, found.runs


def test_running_a_failing_job_shows_its_output_returns_its_exit_code_and_reports_a_problem(shop: RunningNode) -> None:
    ended = shop.cli("run", "shop_report")
    assert ended == CommandResult(3, "first\n", "KeyError\nshop_report did not complete: task: non-zero exit (3)\n")
    (problem,) = [one for one in shop.status().problems if one.subject == "shop_report"]
    assert "KeyError" in problem.evidence
    (row,) = [line for line in shop.cli("service", "ls").out.splitlines() if " shop_report " in line]
    assert "failed after" in row


def test_ctrl_c_stops_a_job_and_shows_its_last_output(shop: RunningNode) -> None:
    with running(shop, "shop_slow") as process:
        read_until(process.stdout.fileno(), b"ready\n")
        process.send_signal(signal.SIGINT)
        out, _ = process.communicate(timeout=WAIT_SECONDS)
    assert (process.returncode, out) == (130, b"bye\n")


def test_one_off_command_inherits_the_services_settings_and_passes_binary_data_unchanged(shop: RunningNode) -> None:
    script = 'printf "%s %s %s " $THROUGH $COLOR $SIZE >&2; cat /run/secrets/key >&2; cat /data/file >&2; cat; exit 7'
    given = bytes(range(256)) * 4096
    with running(shop, "-i", "-e", "SIZE=9", "shop_web", "sh", "-c", script) as process:
        out, err = process.communicate(given, timeout=WAIT_SECONDS)
    assert err.decode().splitlines() == [
        "warning: shop_web is running, and writes to the same volume as this command: shop_data",
        "entrypoint red 9 open sesamestored",
    ]
    assert (process.returncode, out == given) == (7, True)
    logs = shop.cli("logs", "shop")
    assert (logs.code, "0123456789" in logs.out) == (0, False)
    assert "open sesame" not in logs.err
    assert "warning" not in logs.err
    assert any(event.kind == "job.started" and "one-off run of sh" in event.message for event in shop.events())


def test_one_off_command_gets_a_terminal_with_the_clients_window_size_and_keystrokes_but_no_log(shop: RunningNode) -> None:
    ours, theirs = os.openpty()
    termios.tcsetwinsize(theirs, (31, 99))
    script = "trap 'exit 5' INT; printf 'name? '; read name; until stty size | grep '31 99'; do sleep 0.1; done; "
    script += "echo hello $name; while :; do sleep 0.1; done"
    try:
        with running(shop, "-it", "shop_report", "sh", "-c", script, stdin=theirs, stdout=theirs, stderr=theirs) as process:
            read_until(ours, b"name? ")
            os.write(ours, b"ann\r")
            read_until(ours, b"hello ann\r\n")
            if shop.engine is not None:
                container = shop.engine.docker("ps", "-qf", f"name={newest_one_off(shop)[0]}").strip()
                assert shop.engine.docker("inspect", "-f", "{{.HostConfig.LogConfig.Type}}", container).strip() == "none"
            os.write(ours, b"\x03")
            assert process.wait(WAIT_SECONDS) == 5
    finally:
        os.close(ours)
        os.close(theirs)
    assert "hello ann" not in shop.cli("logs", "shop").out
    search = subprocess.run(["grep", "-rl", "hello ann", shop.data], capture_output=True, check=False)
    assert search.stdout == b""


def test_one_off_command_is_stopped_when_its_client_is_killed(shop: RunningNode) -> None:
    with running(shop, "shop_report", "sh", "-c", WAITING) as process:
        read_until(process.stdout.fileno(), b"ready\n")
    last = shop.eventually(lambda: newest_one_off(shop)[1].last, "the command has ended")
    assert (last.state, last.message) == ("stopped", "stopped because its client disconnected")


@pytest.mark.long
def test_one_off_command_that_cannot_be_executed_returns_the_same_exit_code_as_a_shell(shop: RunningNode) -> None:
    assert shop.cli("run", "shop_report", "no-such-program").code == 127


@pytest.mark.long
def test_one_off_command_that_times_out_shows_its_last_output_lines(shop: RunningNode) -> None:
    ended = shop.cli("run", "--timeout", "5s", "shop_report", "sh", "-c", WAITING)
    assert ended == CommandResult(124, "ready\nbye\n", "timed out after 5.0s\n")


@pytest.mark.long
def test_slow_reader_gets_all_output_of_a_command(shop: RunningNode) -> None:
    with running(shop, "shop_report", "head", "-c", "30000000", "/dev/zero") as process:
        assert shop.cli("service", "ls").code == 0
        out, _ = process.communicate(timeout=WAIT_SECONDS)
    assert (process.returncode, len(out)) == (0, 30_000_000)


@pytest.mark.long
def test_detached_command_survives_a_restart_of_the_daemon_but_an_attached_one_is_stopped(shop: RunningNode) -> None:
    name = shop.cli("run", "-d", "shop_report", "sh", "-c", WAITING).out.strip()
    with running(shop, "shop_report", "sh", "-c", WAITING) as process:
        read_until(process.stdout.fileno(), b"ready\n")
        shop.kill()
        assert process.wait(WAIT_SECONDS) != 0
    shop.start()
    assert shop.eventually(lambda: newest_one_off(shop)[1].last, "the attached command has ended").state == "stopped"
    shop.eventually(lambda: "ready" in shop.cli("logs", name).out, "the log can be read")
    assert shop.services()[name].runs.current.state == "running"
    assert shop.cli("run", "--stop", name).code == 0


@pytest.mark.long
def test_scheduled_job_starts_at_the_beginning_of_the_minute(shop: RunningNode) -> None:
    job = "{image: 'python:3-alpine', command: ['true'], deploy: {mode: replicated-job}, "
    job += "x-stackd: {executor: auto, run: {schedule: '* * * * *'}}}"
    shop.write("tick/stack.yaml", f"services:\n  job: {job}\n")
    shop.converged("tick_job")
    last = shop.eventually(lambda: shop.services()["tick_job"].runs.last, "a run has ended", seconds=120)
    assert (last.state, last.scheduled_for[-7:]) == ("completed", "00.000Z")
