"""Helpers that `test_connections.py` shares with other tests."""

from __future__ import annotations

import subprocess
import sys
import time
from collections.abc import Callable

from tests.support.clients import host_name_clients
from tests.support.servers.ingress_proxy import ProxyUnderTest


def until(condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + 30
    while not condition():
        assert time.monotonic() < deadline
        time.sleep(0.05)


def start_load(proxy: ProxyUnderTest, requests: int, way: str) -> subprocess.Popen[str]:
    command = [*proxy.enter, sys.executable, host_name_clients.__file__, "127.0.0.1:80", "a.test", str(requests), "4", way]
    return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
