"""Reading listening sockets from the real kernel."""

from __future__ import annotations

import os
import socket

import pytest

from stackd.agent.executor.network import task_sockets
from stackd.engine.state.status import ListeningSocket


@pytest.mark.parametrize("may_enter", [True, False])
def test_sockets_are_read_with_their_addresses_except_the_resolvers(monkeypatch, may_enter):
    def refuse(_namespace):
        raise PermissionError

    monkeypatch.setattr(task_sockets, "MAX_SOCKETS", 65_536)  # the test shares the host's network
    if not may_enter:
        monkeypatch.setattr(task_sockets.sock_diag, "listening_sockets", refuse)
    with socket.create_server(("127.0.0.2", 0)) as server, socket.create_server(("127.0.0.11", 0)):
        found = task_sockets.own_sockets(os.getpid())
        assert ListeningSocket(port=server.getsockname()[1], address="127.0.0.2") in found
        assert "127.0.0.11" not in {one.address for one in found}
        monkeypatch.setattr(task_sockets, "MAX_SOCKETS", 0)
        assert task_sockets.own_sockets(os.getpid()) is None


def test_sockets_of_a_process_that_is_gone_are_unknown():
    assert task_sockets.own_sockets(0) is None


def test_task_in_the_hosts_network_discloses_only_its_own_ports():
    with socket.create_server(("127.0.0.1", 0)) as own, socket.create_server(("127.0.0.1", 0)), socket.socket() as idle:
        idle.bind(("127.0.0.1", 0))
        assert task_sockets.host_sockets({80: own.getsockname()[1], 81: idle.getsockname()[1]}) == (ListeningSocket(port=80),)
