"""`stackd service-unit stop-tasks`, which systemd runs before a shutdown, on a single node."""

from __future__ import annotations

import json
from pathlib import Path

from tests.support.hosts.node import RunningNode, alive

PROGRAM = """
import signal, sys, time
def note(text):
    with open("/notes/signals", "a") as file:
        print(text, file=file)
signal.pthread_sigmask(signal.SIG_BLOCK, [signal.SIGUSR1, signal.SIGTERM])
note("ready")
found = signal.sigwaitinfo([signal.SIGUSR1, signal.SIGTERM])
while found:
    note(signal.Signals(found.si_signo).name)
    found = signal.sigtimedwait([signal.SIGUSR1, signal.SIGTERM], 0.5)
note("saved")
"""
"""A server that notes each signal, takes a moment to save its data, and exits with 0."""


def stack(notes: Path) -> str:
    return f"""
x-stackd: {{executor: auto}}
services:
  db:
    image: python:3-alpine
    command: [python3, -c, {json.dumps(PROGRAM)}]
    volumes: ["{notes}:/notes"]
    stop_signal: SIGUSR1
    stop_grace_period: 1m
    deploy: {{restart_policy: {{condition: on-failure, delay: 100ms}}, update_config: {{monitor: 100ms}}}}
"""


def test_host_shutdown_sends_a_task_its_stop_signal_once_and_the_task_runs_again_after_boot(
    node: RunningNode, tmp_path: Path
) -> None:
    signals = tmp_path / "signals"
    signals.touch()
    node.write("shop.yaml", stack(tmp_path))
    for daemon_runs in (True, False):
        node.converged("shop_db")
        node.eventually(lambda: signals.read_text() == "ready\n", "the task handles its signals")
        (task,) = node.tasks("shop_db")
        if not daemon_runs:
            node.stop()
            assert alive(task.pid), "stopping the daemon alone leaves the task running"
        ended = node.cli("service-unit", "stop-tasks", "--data-dir", node.data)
        assert ended.code == 0, ended.err
        assert (signals.read_text().split(), alive(task.pid)) == (["ready", "SIGUSR1", "saved"], False)
        if daemon_runs:
            node.stop()
        signals.write_text("")
        node.start()
        node.eventually(lambda: signals.read_text() == "ready\n", "the service runs again")
        stopped = next(one for one in node.history("shop_db") if one.id == task.id)
        assert (stopped.state, stopped.exit_code, "host shut down" in stopped.error) == ("failed", 0, True)
