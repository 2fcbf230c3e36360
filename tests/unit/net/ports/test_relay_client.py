"""Relay processes and their manager, with real sockets on loopback."""

from __future__ import annotations

import os
import signal
import socket
import threading
import time
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from stackd.net.ports.relay_client import PortUnusable, RelayManager
from stackd.net.ports.rules import PublishedPort

pytestmark = pytest.mark.slow

TIMEOUT_SECONDS = 10.0


class Greeter:
    """A fake task on its own loopback address that sends its name to each client."""

    def __init__(self, number: int, port: int = 0, kind: int = socket.SOCK_STREAM) -> None:
        self.name = f"t{number}"
        self.address = f"127.0.1.{number}"
        self.socket = socket.socket(type=kind)
        self.socket.bind((self.address, port))
        self.port = self.socket.getsockname()[1]
        if kind == socket.SOCK_STREAM:
            self.socket.listen()
        threading.Thread(target=self._greet if kind == socket.SOCK_STREAM else self._answer, daemon=True).start()

    def _greet(self) -> None:
        while True:
            try:
                client, _ = self.socket.accept()
            except OSError:
                return
            client.sendall(self.name.encode())
            client.close()

    def _answer(self) -> None:
        while True:
            try:
                _, client = self.socket.recvfrom(99)
                self.socket.sendto(self.name.encode(), client)
            except OSError:
                return


@pytest.fixture
def greeters() -> Iterator[list[Greeter]]:
    first = Greeter(1)
    made = [first, Greeter(2, first.port), Greeter(3, first.port)]
    yield made
    for one in made:
        one.socket.close()


@pytest.fixture
def relays(tmp_path: Path) -> Iterator[RelayManager]:
    made = RelayManager(tmp_path / "relays")
    yield made
    made.close()
    RelayManager(tmp_path / "relays").reopen()  # a manager without tasks stops all relays
    until(lambda: not running(tmp_path), "the relays have ended")


def running(directory: Path) -> list[int]:
    """Return the PIDs of the relay processes under a directory."""
    found = []
    for path in Path("/proc").glob("[0-9]*"):
        try:
            words = (path / "cmdline").read_bytes().decode(errors="replace").split("\0")
        except OSError:
            continue
        if any(word.endswith("relay/__main__.py") for word in words) and any(str(directory) in word for word in words):
            found.append(int(path.name))
    return found


def until(true: Callable[[], object], what: str) -> None:
    deadline = time.monotonic() + TIMEOUT_SECONDS
    while not true():
        assert time.monotonic() < deadline, what
        time.sleep(0.02)


def a_free_port(kind: int = socket.SOCK_STREAM) -> int:
    with socket.socket(type=kind) as probe:
        probe.bind(("", 0))
        return int(probe.getsockname()[1])


def join(relays: RelayManager, greeter: Greeter, port: int, protocol: str = "tcp") -> None:
    relays.reserve(greeter.name, greeter.address, [PublishedPort(port, greeter.port, protocol, group="shop_web")])
    relays.publish(greeter.name)


def greeting(port: int) -> str:
    with socket.create_connection(("127.0.0.1", port), TIMEOUT_SECONDS) as client:
        return client.recv(99).decode()


def test_port_proxy_distributes_clients_round_robin_across_tasks_that_accept_connections(
    relays: RelayManager, greeters: list[Greeter], tmp_path: Path
) -> None:
    port = a_free_port()
    for greeter in greeters:
        join(relays, greeter, port)
    assert sorted(greeting(port) for _ in range(6)) == ["t1", "t1", "t2", "t2", "t3", "t3"]
    relays.withdraw("t1")
    assert {greeting(port) for _ in range(6)} == {"t2", "t3"}
    assert len(running(tmp_path)) == 1


def test_port_proxy_keeps_its_port_but_refuses_clients_when_no_task_accepts_connections(
    relays: RelayManager, greeters: list[Greeter]
) -> None:
    port = a_free_port()
    join(relays, greeters[0], port)
    assert greeting(port) == "t1"  # leaves a connection in TIME_WAIT
    relays.withdraw("t1")
    with pytest.raises(ConnectionRefusedError):
        greeting(port)
    with socket.socket() as other:
        other.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        with pytest.raises(OSError, match="in use"):
            other.bind(("", port))
    relays.publish("t1")
    assert greeting(port) == "t1"


def test_port_proxy_tries_another_task_when_one_refuses_the_connection(relays: RelayManager, greeters: list[Greeter]) -> None:
    port = a_free_port()
    for greeter in greeters:
        join(relays, greeter, port)
    for greeter in greeters[:2]:
        greeter.socket.shutdown(socket.SHUT_RDWR)
    assert {greeting(port) for _ in range(6)} == {"t3"}


def test_port_proxy_drops_no_client_while_tasks_are_added_and_removed(relays: RelayManager, greeters: list[Greeter]) -> None:
    port = a_free_port()
    join(relays, greeters[0], port)
    over, heard = threading.Event(), []

    def ask() -> None:
        while not over.is_set():
            heard.append(greeting(port))

    asking = threading.Thread(target=ask)
    asking.start()
    rounds = 0
    while (rounds := rounds + 1) <= 50 or (len(heard) <= 50 and asking.is_alive()):  # a busy machine may delay the client
        join(relays, greeters[1], port)
        relays.withdraw("t1")
        relays.release_ports("t1")
        join(relays, greeters[0], port)
        relays.withdraw("t2")
        relays.release_ports("t2")
    over.set()
    asking.join()
    assert len(heard) > 50
    assert set(heard) <= {"t1", "t2"}


def test_port_proxy_keeps_a_tasks_existing_port_when_an_additional_port_is_in_use(
    relays: RelayManager, greeters: list[Greeter]
) -> None:
    port, further = a_free_port(), socket.create_server(("", 0))
    join(relays, greeters[0], port)
    both = [PublishedPort(number, greeters[0].port, group="shop_web") for number in (port, further.getsockname()[1])]
    with further, pytest.raises(PortUnusable):
        relays.reserve("t1", greeters[0].address, both)
    assert greeting(port) == "t1"
    relays.reserve("t1", greeters[0].address, both)
    assert [greeting(one.published) for one in both] == ["t1", "t1"]
    relays.reserve("t1", greeters[0].address, both[1:])
    assert greeting(both[1].published) == "t1"
    with pytest.raises(ConnectionRefusedError):
        greeting(port)


def test_port_proxy_reports_a_port_in_use_and_keeps_serving_other_tasks(relays: RelayManager, greeters: list[Greeter]) -> None:
    port = a_free_port()
    join(relays, greeters[0], port)
    with socket.create_server(("", 0)) as other:
        taken = other.getsockname()[1]
        ports = [PublishedPort(number, greeters[1].port, group="shop_web") for number in (port, taken)]
        with pytest.raises(PortUnusable, match=f"{taken}/tcp: Address already in use"):
            relays.reserve("t2", greeters[1].address, ports)
    assert {greeting(port) for _ in range(4)} == {"t1"}


def test_restarted_daemon_adopts_a_running_port_proxy_and_updates_the_tasks_it_forwards_to(
    relays: RelayManager, greeters: list[Greeter], tmp_path: Path
) -> None:
    port = a_free_port()
    for greeter in greeters[:2]:
        join(relays, greeter, port)
    before = running(tmp_path)
    relays.close()
    later = RelayManager(tmp_path / "relays")
    later.restore("t2", greeters[1].address, [PublishedPort(port, greeters[1].port, group="shop_web")], is_open=True)
    later.reopen()
    assert {greeting(port) for _ in range(4)} == {"t2"}
    assert running(tmp_path) == before
    later.close()


def test_port_proxy_process_is_restarted_after_it_is_killed(
    relays: RelayManager, greeters: list[Greeter], tmp_path: Path
) -> None:
    port = a_free_port()
    join(relays, greeters[0], port)
    (process,) = running(tmp_path)
    os.kill(process, signal.SIGKILL)
    until(lambda: running(tmp_path) not in ([], [process]), "a new relay is running")
    until(lambda: _answers(port), "it answers")


def _answers(port: int) -> bool:
    try:
        return greeting(port) == "t1"
    except OSError:
        return False


def test_port_proxy_keeps_a_udp_client_on_the_same_task_until_the_task_is_removed(relays: RelayManager) -> None:
    first = Greeter(1, kind=socket.SOCK_DGRAM)
    tasks = [first, Greeter(2, first.port, socket.SOCK_DGRAM)]
    port = a_free_port(socket.SOCK_DGRAM)
    for task in tasks:
        join(relays, task, port, "udp")
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(TIMEOUT_SECONDS)
        client.connect(("127.0.0.1", port))

        def heard() -> str:
            client.send(b"?")
            return client.recv(99).decode()

        own = heard()
        relays.withdraw(own)
        assert {heard() for _ in range(5)} == {own}
        relays.release_ports(own)
        assert heard() == ({"t1", "t2"} - {own}).pop()
    for task in tasks:
        task.socket.close()


def test_port_proxy_process_exits_when_its_state_directory_is_deleted(
    relays: RelayManager, greeters: list[Greeter], tmp_path: Path
) -> None:
    join(relays, greeters[0], a_free_port())
    relays.close()
    (tmp_path / "relays").rename(tmp_path / "gone")
    (socket_file,) = (tmp_path / "gone").glob("*/control")
    for path in socket_file.parent.iterdir():
        path.unlink()
    socket_file.parent.rmdir()
    deadline = time.monotonic() + 25
    while running(tmp_path):
        assert time.monotonic() < deadline
        time.sleep(0.1)
