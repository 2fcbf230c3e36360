"""Requests in progress are told from idle connections, on real sockets."""

import os
import socket
import time
from contextlib import ExitStack

import pytest

from stackd.agent.executor.network import open_requests
from stackd.net.kernel import sock_diag

pytestmark = pytest.mark.needs("root", "net")

TICK_SECONDS = 0.05
"""More than the resolution of the kernel's times."""


@pytest.mark.parametrize(
    ("speakers", "expected"),
    [
        ((), False),
        (("client",), True),
        (("client", "server"), False),
        (("client", "server", "client"), True),
        (("server",), False),
    ],
)
def test_connection_is_a_request_while_its_client_awaits_a_response(monkeypatch, speakers, expected):
    monkeypatch.setattr(open_requests, "QUIET_SECONDS", 0)
    with ExitStack() as stack:
        port, client, server = connect(stack)
        for speaker in speakers:
            sender, receiver = (client, server) if speaker == "client" else (server, client)
            sender.sendall(b"x")
            receiver.recv(1)
            time.sleep(TICK_SECONDS)
        wait_until_acknowledged(port)
        assert open_requests.has_requests(os.getpid(), {port}) == expected
        assert not open_requests.has_requests(os.getpid(), {1})


def test_response_is_in_progress_during_a_short_pause_and_while_its_client_is_slow(monkeypatch):
    with ExitStack() as stack:
        port, client, server = connect(stack)
        server.sendall(b"x")
        client.recv(1)
        wait_until_acknowledged(port)
        assert open_requests.has_requests(os.getpid(), {port})
        monkeypatch.setattr(open_requests, "QUIET_SECONDS", 0)
        server.setblocking(False)
        server.send(bytes(32 << 20))
        assert open_requests.has_requests(os.getpid(), {port})


def connect(stack):
    listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
    client = stack.enter_context(socket.create_connection(listener.getsockname()))
    return listener.getsockname()[1], client, stack.enter_context(listener.accept()[0])


def wait_until_acknowledged(port):
    deadline = time.monotonic() + 10
    while any(found.port == port and found.queued_bytes for found in sock_diag.connections("/proc/self/ns/net")):
        assert time.monotonic() < deadline
        time.sleep(0.01)
