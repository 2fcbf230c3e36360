"""TCP and UDP forwarding by the relay server, with real sockets on loopback."""

from __future__ import annotations

import contextlib
import errno
import os
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager

import pytest

from stackd.net.relay import sockets
from stackd.net.relay.datagrams import IDLE_TIMEOUT_SECONDS
from stackd.net.relay.server import RelayServer

TIMEOUT_SECONDS = 10.0
MEGABYTES = 20


class Task:
    """A fake task: a TCP server that calls `serve` in a new thread for each connection."""

    def __init__(self, serve: Callable[[socket.socket], None]) -> None:
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.address = self.listener.getsockname()
        self._serve = serve
        threading.Thread(target=self._accept, daemon=True).start()

    def _accept(self) -> None:
        while True:
            try:
                client, _ = self.listener.accept()
            except OSError:
                return
            client.settimeout(TIMEOUT_SECONDS)
            threading.Thread(target=self._serve, args=(client,), daemon=True).start()


def count(client: socket.socket) -> None:
    """Read until EOF, then reply with the number of bytes received."""
    with client, contextlib.suppress(TimeoutError):  # some tests leave idle connections behind
        total = 0
        while data := client.recv(1 << 20):
            total += len(data)
        client.sendall(str(total).encode())


def a_free_port(kind: int = socket.SOCK_STREAM) -> int:
    with socket.socket(type=kind) as probe:
        probe.bind(("127.0.0.1", 0))
        number: int = probe.getsockname()[1]
        return number


class Relay:
    """A relay server in this process, with a client for its control socket."""

    def __init__(self) -> None:
        self._control = socket.socket(socket.AF_UNIX)
        self._control.bind("")  # an unused abstract address
        self._control.listen()
        self.server = RelayServer(self._control)
        self._thread = threading.Thread(target=self._serve, daemon=True)

    def configure(self, ports: str) -> str:
        """Send the server its complete list of ports, and return its response."""
        with socket.socket(socket.AF_UNIX) as client:
            client.settimeout(TIMEOUT_SECONDS)
            client.connect(self._control.getsockname())
            client.sendall(f"{ports}\n".encode())
            client.shutdown(socket.SHUT_WR)
            if not self._thread.is_alive():
                self.server.run_once()
            return client.recv(256).decode()

    def start(self) -> None:
        self._thread.start()

    def stop(self) -> None:
        """Release all ports and wait for the server to exit, unless it is already stopped."""
        if self._control.fileno() >= 0:
            self.configure("")
            if self._thread.is_alive():
                self._thread.join(TIMEOUT_SECONDS)
            self._control.close()

    def _serve(self) -> None:
        while self.server.is_needed:
            self.server.run_once()


@contextmanager
def relayed(target: tuple[str, int], protocol: str = "tcp", host_ip: str = "") -> Iterator[tuple[Relay, int]]:
    """Run a relay that forwards one free port to `target`. Yield the relay and the port."""
    port, relay = a_free_port(socket.SOCK_STREAM if protocol == "tcp" else socket.SOCK_DGRAM), Relay()
    assert relay.configure(f"{protocol} {port} {host_ip or '-'} {target[0]}:{target[1]}").startswith("ok ")
    relay.start()
    try:
        yield relay, port
    finally:
        relay.stop()


def connect(port: int, host: str = "127.0.0.1") -> socket.socket:
    return socket.create_connection((host, port), TIMEOUT_SECONDS)


def read_all(client: socket.socket) -> bytes:
    with client:
        return b"".join(iter(lambda: client.recv(1 << 20), b""))


@pytest.mark.parametrize("host", ["127.0.0.1", "::1"])
def test_port_proxy_delivers_the_response_after_the_client_half_closes(host: str) -> None:
    with relayed(Task(count).address) as (_, port):
        client = connect(port, host)
        client.sendall(b"x" * (MEGABYTES << 20))
        client.shutdown(socket.SHUT_WR)
        assert read_all(client) == str(MEGABYTES << 20).encode()


def test_port_proxy_delivers_a_server_greeting_to_a_client_that_sends_nothing() -> None:
    def greet(client: socket.socket) -> None:
        with client:
            time.sleep(0.05)
            client.sendall(b"220 ready")

    with relayed(Task(greet).address) as (_, port):
        client = connect(port)
        client.shutdown(socket.SHUT_WR)
        assert read_all(client) == b"220 ready"


def test_port_proxy_delivers_all_data_to_a_slow_reader() -> None:
    text = os.urandom(1 << 20) * MEGABYTES

    def send_all(client: socket.socket) -> None:
        with client:
            client.sendall(text)

    with relayed(Task(send_all).address) as (_, port):
        client = connect(port)
        time.sleep(0.3)  # let all buffers on the path fill up
        assert read_all(client) == text


def test_port_proxy_resets_the_client_when_the_task_is_not_listening() -> None:
    with relayed(("127.0.0.1", a_free_port())) as (_, port), pytest.raises(ConnectionResetError):
        connect(port).recv(1)


def test_port_proxy_passes_a_connection_reset_from_the_task_to_the_client() -> None:
    def break_off(client: socket.socket) -> None:
        client.recv(1)
        client.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, b"\1\0\0\0\0\0\0\0")
        client.close()

    with relayed(Task(break_off).address) as (_, port):
        client = connect(port)
        client.sendall(b"x")
        with pytest.raises(ConnectionResetError):
            client.recv(1)


def test_port_proxy_resets_clients_above_its_file_descriptor_limit_until_a_connection_closes(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(sockets, "FILES", 2 + 2 * 3)  # two listeners and three connections
    with relayed(Task(count).address) as (_, port):
        clients = [connect(port) for _ in range(3)]
        with pytest.raises(ConnectionResetError):
            connect(port).recv(1)
        clients[0].shutdown(socket.SHUT_WR)
        assert read_all(clients[0]) == b"0"
        deadline = time.monotonic() + TIMEOUT_SECONDS
        while True:
            another = connect(port)
            try:
                another.shutdown(socket.SHUT_WR)
                assert read_all(another) == b"0"
                break
            except OSError:
                assert time.monotonic() < deadline


def test_port_proxy_delivers_remaining_data_after_the_task_exits() -> None:
    """The task sends its response and exits at once. New clients are then refused."""
    program = """
import socket, sys
listener = socket.create_server(("127.0.0.1", 0))
print(listener.getsockname()[1], flush=True)
client, _ = listener.accept()
client.sendall(b"x" * int(sys.argv[1]))
"""
    size = 3 << 20
    with subprocess.Popen([sys.executable, "-c", program, str(size)], stdout=subprocess.PIPE) as task:
        assert task.stdout is not None
        with relayed(("127.0.0.1", int(task.stdout.readline()))) as (relay, port):
            client = connect(port)
            ending = threading.Thread(target=lambda: (task.wait(), relay.stop()))
            ending.start()
            assert len(read_all(client)) == size
            ending.join()
            with pytest.raises(ConnectionRefusedError):
                connect(port)


def test_port_proxy_bound_to_one_host_address_refuses_other_addresses() -> None:
    with relayed(Task(count).address, host_ip="::1") as (_, port):
        connect(port, "::1").close()
        with pytest.raises(ConnectionRefusedError):
            connect(port)


def test_port_proxy_reports_an_error_when_asked_to_bind_a_port_that_is_in_use() -> None:
    with socket.create_server(("::1", 0), family=socket.AF_INET6) as taken:
        relay, port = Relay(), taken.getsockname()[1]
        assert relay.configure(f"tcp {port} - 127.0.0.1:9") == f"unusable {port}/tcp {errno.EADDRINUSE}"
        relay.stop()


@contextmanager
def an_echo() -> Iterator[tuple[str, int]]:
    """Run a UDP server that replies to each datagram with its source port and its payload."""

    def answer() -> None:
        while True:
            data, client = server.recvfrom(65535)
            if not data:
                return
            server.sendto(str(client[1]).encode() + b" " + data, client)

    with socket.socket(type=socket.SOCK_DGRAM) as server:
        server.bind(("127.0.0.1", 0))
        thread = threading.Thread(target=answer)
        thread.start()
        try:
            yield server.getsockname()
        finally:
            with socket.socket(type=socket.SOCK_DGRAM) as last:
                last.sendto(b"", server.getsockname())
            thread.join()


def exchange(client: socket.socket, text: bytes, to: tuple[str, int]) -> tuple[bytes, bytes]:
    """Send a datagram, and check that the reply comes from `to`. Return the source port that the task saw, and the payload."""
    client.settimeout(TIMEOUT_SECONDS)
    client.sendto(text, to)
    answer, address = client.recvfrom(65535)
    assert address[:2] == to
    seen, _, payload = answer.partition(b" ")
    return seen, payload


def test_port_proxy_routes_udp_replies_to_the_right_client() -> None:
    with an_echo() as target, relayed(target, "udp") as (_, port):
        with socket.socket(type=socket.SOCK_DGRAM) as one, socket.socket(type=socket.SOCK_DGRAM) as two:
            first, payload = exchange(one, b"one", ("127.0.0.1", port))
            assert payload == b"one"
            other, payload = exchange(two, b"two", ("127.0.0.2", port))
            assert payload == b"two"
            assert first != other
            assert exchange(one, b"again", ("127.0.0.1", port)) == (first, b"again")
        with socket.socket(socket.AF_INET6, socket.SOCK_DGRAM) as six:
            assert exchange(six, b"six", ("::1", port))[1] == b"six"


def test_port_proxy_expires_an_idle_udp_client() -> None:
    relay, port = Relay(), a_free_port(socket.SOCK_DGRAM)
    relay.configure(f"udp {port} 127.0.0.1 127.0.0.1:9")
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.sendto(b"hello", ("127.0.0.1", port))
    before = relay.server._loop.files_left
    relay.server._loop.run_once(TIMEOUT_SECONDS)
    assert relay.server._loop.files_left == before - 1
    (shared_port,) = relay.server._ports.values()
    shared_port.expire(time.monotonic() + IDLE_TIMEOUT_SECONDS)
    assert relay.server._loop.files_left == before
    relay.stop()


def test_port_proxy_evicts_the_oldest_udp_client_at_its_file_descriptor_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(sockets, "FILES", 2 + 1)
    with an_echo() as target, relayed(target, "udp") as (relay, port):
        for number in range(5):
            with socket.socket(type=socket.SOCK_DGRAM) as client:
                assert exchange(client, b"%d" % number, ("127.0.0.1", port))[1] == b"%d" % number
        assert relay.server._loop.files_left == 0
