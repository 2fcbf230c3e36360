"""Helpers that `test_process_ports.py` shares with other tests."""

from __future__ import annotations

import http.client

from stackd.agent.executor.base import TaskContext
from stackd.spec.stack import Port, PublishMode
from tests.support.hosts.process_host import (
    a_task,
)


def a_server(published: int, host_ip: str = "", target: int = 80, mode: PublishMode = PublishMode.INGRESS) -> TaskContext:
    """Return a task that runs an HTTP server on port `target` and publishes it."""
    port = Port(target=target, published=published, host_ip=host_ip, mode=mode)
    return a_task("python3", "-m", "http.server", str(target), ports=(port,))


def answers(port: int, host: str = "127.0.0.1") -> bool:
    connection = http.client.HTTPConnection(host, port, timeout=10)
    try:
        connection.request("GET", "/")
        return connection.getresponse().status == 200
    except OSError:
        return False
    finally:
        connection.close()
