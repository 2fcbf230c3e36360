"""Stack files for node tests. Their commands work both in the test image and on any host with Python."""

from __future__ import annotations

import signal
from pathlib import Path

from stackd.api.views import TaskView
from tests.support.hosts.node import RunningNode

_SERVER = """
import os, signal, sys
from http.server import BaseHTTPRequestHandler, HTTPServer
class Hello(BaseHTTPRequestHandler):
    def do_GET(self):
        self.send_response(200)
        self.end_headers()
        self.wfile.write(os.environ["GREETING"].encode())
signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))
HTTPServer(("", 80), Hello).serve_forever()
"""


def web(port: int, greeting: str, name: str = "hello", target: int = 80) -> str:
    """Return a stack file with one web server. The service is named `NAME_web`."""
    program = "".join(f"        {line}\n" for line in _SERVER.replace('("", 80)', f'("", {target})').splitlines())
    return f"""\
name: {name}
x-stackd: {{executor: auto}}
services:
  web:
    image: python:3-alpine
    environment:
      GREETING: {greeting}
    command:
      - python3
      - -c
      - |
{program}
    ports:
      - "{port}:{target}"
    deploy:
      restart_policy: {{delay: 100ms}}
      update_config: {{monitor: 200ms}}
"""


_CHECK = """\
    healthcheck:
      test: [CMD, python3, -c, "import socket; socket.create_connection(('127.0.0.1', 80), 2)"]
      interval: 500ms
      retries: 60
"""


def behind_one_port(port: int, greeting: str, order: str, *, checked: bool) -> str:
    """Return a stack file with three web servers behind one port. They update one at a time and exit at once on SIGTERM."""
    deploy = "    deploy:\n      replicas: 3\n"
    text = web(port, greeting).replace("    deploy:\n", _CHECK + deploy if checked else deploy)
    text = text.replace("{monitor: 200ms}", f"{{monitor: 200ms, order: {order}}}")
    return text.replace("{executor: auto}", "{executor: auto, drain_time: 10s}")  # a busy machine may need over a second


def workers(
    release: str = "1", *, name: str = "work", replicas: int = 3, update: str = "monitor: 200ms", extra: str = ""
) -> str:
    """Return a stack file with long-running tasks. The service is named `NAME_job`, and `extra` is appended to the file.

    A task exits with 0 on SIGTERM and with 7 on SIGUSR1. A release called `bad` exits with 3 immediately.
    """
    return f"""\
name: {name}
x-stackd: {{executor: auto}}
services:
  job:
    image: python:3-alpine
    environment:
      RELEASE: "{release}"
    command:
      - sh
      - -c
      - |
        trap 'exit 0' TERM
        trap 'exit 7' USR1
        echo "release $$RELEASE"
        [ "$$RELEASE" = bad ] && exit 3
        while :; do sleep 3600 & wait; done
    deploy:
      replicas: {replicas}
      restart_policy: {{delay: 100ms}}
      update_config: {{{update}}}
      rollback_config: {{monitor: 200ms, parallelism: 0}}
{extra}"""


def wait_for_signal_handlers(node: RunningNode, service: str = "work_job") -> list[TaskView]:
    """Wait until the shells of the `workers` tasks have installed their signal handlers, and return the tasks."""

    def found() -> list[TaskView]:
        tasks = node.tasks(service)
        return tasks if all(_catches(task.pid, signal.SIGUSR1) for task in tasks) else []

    return node.eventually(found, f"the tasks of {service} have installed their signal handlers")


def _catches(pid: int, number: signal.Signals) -> bool:
    """Return True if the process has a handler for the signal (`SigCgt` in proc(5))."""
    status = dict(line.split(":\t", 1) for line in Path(f"/proc/{pid}/status").read_text().splitlines())
    return bool(int(status["SigCgt"], 16) >> (number - 1) & 1)
