"""Server and client of the Control service over a real unix socket."""

from __future__ import annotations

import asyncio
import contextlib
import os
import socket
import stat
import threading
from collections.abc import AsyncIterator, Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from stackd import __version__
from stackd.api.control.logs import LOGS, LogsRequest
from stackd.api.control.service import (
    DOWN,
    EVENTS,
    INSPECT,
    NODES,
    REMOVE_STACK,
    SERVICES,
    STACKS,
    STATUS,
    TASKS,
    VERSION,
    DownProgress,
    DownRequest,
    EventsRequest,
    ListRequest,
    NameRequest,
    Nodes,
    Services,
    Stacks,
    Tasks,
    VersionResponse,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.transport import server
from stackd.api.transport.client import Client
from stackd.api.views import EventView, LogLineView
from stackd.base.errors import NotFound, Refused, StackdError, Unavailable
from tests.support.fakes.control_server import WAIT_SECONDS, Daemon


class Handler:
    """Stub handlers with recognizable responses for the methods that these tests call."""

    def __init__(self) -> None:
        self.ended: list[str] = []
        self.callers: list[str] = []

    @handles(NODES)
    async def nodes(self, request: Empty, caller: Caller) -> Nodes:
        raise ValueError("there is a secret in the traceback")

    @handles(VERSION)
    async def version(self, request: Empty, caller: Caller) -> VersionResponse:
        self.callers.append(str(caller.principal))
        return VersionResponse(version=__version__, data_dir="/data", pid=1)

    @handles(STACKS)
    async def stacks(self, request: Empty, caller: Caller) -> Stacks:
        return Stacks(items=())

    @handles(SERVICES)
    async def services(self, request: ListRequest, caller: Caller) -> Services:
        return Services(items=(), index=len(request.stack))

    @handles(TASKS)
    async def tasks(self, request: ListRequest, caller: Caller) -> Tasks:
        raise Unavailable("raft.not_leader", "no leader", hint="wait")

    @handles(INSPECT)
    async def inspect(self, request: NameRequest, caller: Caller) -> Any:
        raise NotFound("service.unknown", f"no service {request.name}")

    @handles(REMOVE_STACK)
    async def remove_stack(self, request: NameRequest, caller: Caller) -> Empty:
        raise Refused("deploy.owned", "a source owns it", hint="edit stacks/shop.yaml")

    @handles(EVENTS)
    async def events(self, request: EventsRequest, caller: Caller) -> AsyncIterator[EventView]:
        for seq in range(request.limit):
            yield EventView(seq=seq, at=None, kind="k", subject="s", stack="", message="m", principal="p")

    @handles(LOGS)
    async def logs(self, request: LogsRequest, caller: Caller) -> AsyncIterator[tuple[LogLineView, ...]]:
        try:
            while True:
                yield (LogLineView(at=None, task="t", node="n", stream="stdout", line="x"),)
                await asyncio.sleep(0.001)
        finally:
            self.ended.append("logs")

    @handles(DOWN)
    async def down(self, request: DownRequest, caller: Caller) -> AsyncIterator[DownProgress]:
        yield DownProgress(remaining=1)
        raise Refused("down.refused", "no")


@pytest.fixture
def handler() -> Handler:
    return Handler()


@pytest.fixture
def daemon(tmp_path: Path, handler: Handler) -> Iterator[Daemon]:
    with Daemon(tmp_path / "stackd.sock", handler) as daemon:
        assert daemon.error is None
        yield daemon


@pytest.fixture
def client(daemon: Daemon) -> Iterator[Client]:
    with Client(f"unix://{daemon.path}", timeout_seconds=WAIT_SECONDS) as client:
        yield client


def until(predicate: Callable[[], bool]) -> None:
    tick = threading.Event()
    for _ in range(int(WAIT_SECONDS / 0.01)):
        if predicate():
            return
        tick.wait(0.01)
    raise AssertionError("it did not become true in time")


def test_unix_socket_call_has_the_socket_owner_as_its_caller(client: Client, handler: Handler) -> None:
    assert client.call(VERSION, Empty()).data_dir == "/data"
    assert client.call(SERVICES, ListRequest(stack="shop")).index == 4
    assert set(handler.callers) == {f"local-user:{os.geteuid()}"}


@pytest.mark.parametrize(
    ("call", "kind", "code", "hint"),
    [
        (lambda client: client.call(INSPECT, NameRequest(name="x")), NotFound, "service.unknown", None),
        (lambda client: client.call(REMOVE_STACK, NameRequest(name="x")), Refused, "deploy.owned", "edit stacks/shop.yaml"),
        (lambda client: client.call(TASKS, ListRequest()), Unavailable, "raft.not_leader", "wait"),
    ],
)
def test_client_raises_the_same_error_class_code_and_hint_as_the_handler(
    client: Client, call: Callable[[Client], Any], kind: type[StackdError], code: str, hint: str | None
) -> None:
    with pytest.raises(kind) as caught:
        call(client)
    assert (caught.value.code, caught.value.hint) == (code, hint)


def test_unexpected_handler_error_is_logged_but_hidden_from_the_client(
    client: Client, caplog: pytest.LogCaptureFixture
) -> None:
    with pytest.raises(StackdError) as caught:
        client.call(NODES, Empty())
    assert caught.value.code == "api.internal"
    assert "secret" not in str(caught.value)
    assert "secret" in caplog.text


def test_stream_delivers_all_items_and_ends_with_its_handler(client: Client) -> None:
    assert [event.seq for event in client.stream(EVENTS, EventsRequest(limit=500))] == list(range(500))


def test_stream_error_arrives_after_the_items_sent_before_it(client: Client) -> None:
    progress = client.stream(DOWN, DownRequest())
    assert next(progress).remaining == 1
    with pytest.raises(Refused):
        next(progress)


def test_closing_a_client_stream_stops_its_handler(client: Client, handler: Handler) -> None:
    lines = client.stream(LOGS, LogsRequest(name="web", follow=True))
    assert next(lines)[0].line == "x"
    lines.close()
    until(lambda: handler.ended == ["logs"])


def test_stream_limit_rejects_more_streams_but_still_allows_unary_calls(
    client: Client, daemon: Daemon, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(server, "STREAMS_LIMIT", 3)
    with contextlib.ExitStack() as open_logs:
        for _ in range(3):
            next(open_logs.enter_context(contextlib.closing(client.stream(LOGS, LogsRequest(name="web", follow=True)))))
        with pytest.raises(Refused) as refused:
            next(client.stream(LOGS, LogsRequest(name="web", follow=True)))
        assert refused.value.code == "api.streams.too_many"
        assert daemon.counted == [("Control.Version", "ok", "here"), ("Control.Logs", "api.streams.too_many", "here")]
        assert client.call(VERSION, Empty())


def test_api_socket_has_mode_0600_and_is_removed_on_shutdown(tmp_path: Path) -> None:
    path = tmp_path / "stackd.sock"
    with Daemon(path, Handler()):
        assert stat.S_IMODE(path.stat().st_mode) == 0o600
    assert not path.exists()


def test_server_replaces_a_stale_socket_file(tmp_path: Path) -> None:
    path = tmp_path / "stackd.sock"
    with socket.socket(socket.AF_UNIX) as dead:
        dead.bind(str(path))
    with Daemon(path, Handler()) as daemon, Client(f"unix://{path}") as client:
        assert daemon.error is None
        assert client.call(VERSION, Empty()).pid == 1


def test_client_reconnects_after_the_daemon_restarts(tmp_path: Path) -> None:
    path = tmp_path / "stackd.sock"
    with Daemon(path, Handler()):
        client = Client(f"unix://{path}")
        client.call(VERSION, Empty())
    with client:
        with pytest.raises(Unavailable):
            client.call(VERSION, Empty())
        with Daemon(path, Handler()):
            assert client.call(VERSION, Empty()).pid == 1


def test_server_refuses_a_socket_that_another_daemon_is_using(daemon: Daemon, client: Client) -> None:
    with Daemon(daemon.path, Handler()) as second:
        assert isinstance(second.error, Refused)
        assert second.error.code == "api.socket.in_use"
    assert client.call(VERSION, Empty()).pid == 1


def test_server_does_not_remove_a_regular_file_at_the_socket_path(tmp_path: Path) -> None:
    path = tmp_path / "stackd.sock"
    path.write_text("precious")
    with Daemon(path, Handler()) as daemon:
        assert isinstance(daemon.error, Refused)
        assert daemon.error.code == "api.socket.not_a_socket"
    assert path.read_text() == "precious"


def test_server_refuses_a_socket_path_that_is_too_long(tmp_path: Path) -> None:
    with Daemon(tmp_path / ("d" * 120) / "s", Handler()) as daemon:
        assert isinstance(daemon.error, Refused)
        assert daemon.error.code == "api.socket.path_too_long"


def test_client_without_a_daemon_raises_unavailable_with_a_start_hint(tmp_path: Path) -> None:
    with Client(f"unix://{tmp_path}/none.sock") as client, pytest.raises(Unavailable) as caught:
        client.call(STATUS, Empty())
    assert caught.value.code == "api.no_daemon"
    assert "stackd up" in (caught.value.hint or "")


def test_client_rejects_an_address_with_an_unknown_scheme() -> None:
    with pytest.raises(StackdError) as caught:
        Client("http://localhost:1")
    assert caught.value.code == "api.host.bad"
