"""Detection of a process's listening ports, with root (sock_diag) and without (/proc)."""

from __future__ import annotations

import os
import socket
from contextlib import ExitStack

import pytest

from stackd.agent.executor.network import listeners
from stackd.net.kernel import sock_diag

ADDRESSES = ("0.0.0.0", "127.0.0.1", "::", "::1", "::ffff:127.0.0.1")


def refused(_namespace: str) -> set[int]:
    raise PermissionError


@pytest.mark.parametrize("is_root", [True, False])
def test_open_ports_excludes_listeners_on_loopback_addresses(is_root: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    if not is_root:
        monkeypatch.setattr(sock_diag, "open_ports", refused)
    with ExitStack() as stack:
        ports = {}
        for address in ADDRESSES:
            family = socket.AF_INET6 if ":" in address else socket.AF_INET
            server = stack.enter_context(socket.socket(family, socket.SOCK_STREAM))
            server.bind((address, 0))
            server.listen()
            ports[address] = server.getsockname()[1]
        found = listeners.open_ports(os.getpid())
        assert {address for address, port in ports.items() if port in found} == {"0.0.0.0", "::"}
