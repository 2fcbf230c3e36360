"""Tests that the CLI process exits promptly with the right code, even if the daemon keeps a stream open."""

from __future__ import annotations

import asyncio
import signal
import subprocess
import sys
import threading
from collections.abc import AsyncIterator, Iterator
from contextlib import asynccontextmanager
from pathlib import Path

import pytest

from stackd import __version__
from stackd.api.control.service import (
    APPLY,
    EVENTS,
    PLAN,
    SERVICES,
    STATUS,
    WATCH,
    ApplyRequest,
    ApplyResponse,
    EventsRequest,
    ListRequest,
    PlanRequest,
    Services,
)
from stackd.api.rpc.method import Caller, Empty
from stackd.api.rpc.router import handles
from stackd.api.views import EventView, PlanView, ServiceView, StatusView
from tests.support.fakes.control_server import WAIT_SECONDS, Daemon
from tests.support.fakes.control_service import a_plan, a_rollout, a_service, a_service_plan, a_status

STACKD = str(Path(sys.executable).with_name("stackd"))

PROMPTLY_SECONDS = 15.0
"""Generous time limit for an exit that takes 0.1 s on an idle machine."""

SHOP = "name: shop\nservices:\n  web:\n    image: nginx:1.25\n"


class Handler:
    """A fake daemon that accepts any stack, sends `pushed` once on a watch, and then keeps the stream open without sending
    more.
    """

    def __init__(self) -> None:
        self.pushed: ServiceView = a_service()
        self.left = threading.Semaphore(0)

    @handles(PLAN)
    async def plan(self, request: PlanRequest, caller: Caller) -> PlanView:
        return a_plan(a_service_plan(action="create"))

    @handles(SERVICES)
    async def services(self, request: ListRequest, caller: Caller) -> Services:
        return Services(items=())

    @handles(APPLY)
    async def apply(self, request: ApplyRequest, caller: Caller) -> ApplyResponse:
        return ApplyResponse(revision="r2", changed=True, services=("shop_web",), submissions=(5,))

    @handles(STATUS)
    async def status(self, request: Empty, caller: Caller) -> StatusView:
        return a_status()

    @handles(WATCH)
    async def watch(self, request: ListRequest, caller: Caller) -> AsyncIterator[Services]:
        async with self._kept_open():
            yield Services(items=(self.pushed,))

    @handles(EVENTS)
    async def events(self, request: EventsRequest, caller: Caller) -> AsyncIterator[EventView]:
        async with self._kept_open():
            yield EventView(seq=1, at=None, kind="k", subject="shop_web", stack="", message="m", principal="p")

    @asynccontextmanager
    async def _kept_open(self) -> AsyncIterator[None]:
        """Keep a stream open after the block until the client leaves. It may leave while the message is still being sent."""
        try:
            yield
            await asyncio.Event().wait()
        finally:
            self.left.release()


@pytest.fixture
def handler() -> Handler:
    return Handler()


@pytest.fixture
def host(tmp_path: Path, handler: Handler) -> Iterator[str]:
    with Daemon(tmp_path / "stackd.sock", handler) as daemon:
        assert daemon.error is None
        yield f"unix://{daemon.path}"


@pytest.fixture
def shop(tmp_path: Path) -> str:
    path = tmp_path / "shop.yaml"
    path.write_text(SHOP)
    return str(path)


def stackd(*arguments: str) -> subprocess.CompletedProcess[str]:
    return subprocess.run([STACKD, *arguments], capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)


def interrupted(*arguments: str, wait_for_text: str, stream: str) -> tuple[int, str]:
    """Run a command, send it SIGINT once it prints `wait_for_text`, and return its exit code and stderr."""
    command = subprocess.Popen([STACKD, *arguments], stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True)
    try:
        said = getattr(command, stream)
        while wait_for_text not in (line := said.readline()):
            assert line, f"{arguments} never said {wait_for_text!r}"
        command.send_signal(signal.SIGINT)
        _, err = command.communicate(timeout=PROMPTLY_SECONDS)
        return command.returncode, err
    finally:
        command.kill()
        command.communicate()


@pytest.mark.parametrize(
    ("service", "code"),
    [
        (a_service(), 0),
        (a_service(rollout=a_rollout("paused")), 5),
        (a_service(rollout=a_rollout("rollback_completed"), spec_version=4), 6),
    ],
)
def test_apply_exits_when_the_rollout_ends_even_if_the_daemon_keeps_streaming_updates(
    host: str, handler: Handler, shop: str, service: ServiceView, code: int
) -> None:
    handler.pushed = service
    ended = stackd("apply", "-f", shop, "--host", host)
    assert ended.returncode == code
    assert ended.stdout.startswith("Converged: 1 service in ") is (code == 0)
    assert ("error[rollout." in ended.stderr) is (code > 0)
    assert handler.left.acquire(timeout=WAIT_SECONDS), "the CLI did not cancel its watch stream"


def test_apply_exits_with_4_on_timeout(host: str, handler: Handler, shop: str) -> None:
    handler.pushed = a_service(converged=False)
    ended = stackd("apply", "-f", shop, "--host", host, "--timeout", "100ms")
    assert ended.returncode == 4
    assert "error[cli.wait.timeout]" in ended.stderr


@pytest.mark.parametrize("attempt", range(5))
def test_apply_exits_promptly_with_130_on_sigint(host: str, handler: Handler, shop: str, attempt: int) -> None:
    handler.pushed = a_service(converged=False, running=0)
    code, err = interrupted("apply", "-f", shop, "--host", host, wait_for_text="shop_web", stream="stderr")
    assert code == 130
    assert err == "interrupted: the rollout continues; run `stackd status` to check its progress\n"


def test_events_follow_exits_promptly_with_130_on_sigint(host: str) -> None:
    assert interrupted("events", "--follow", "--host", host, wait_for_text="shop_web", stream="stdout") == (130, "")


@pytest.mark.parametrize(
    ("arguments", "code", "stdout", "stderr"),
    [
        (("version",), 0, f"stackd {__version__}", ""),
        (("service", "ls", "--host", "unix:///nowhere/stackd.sock"), 1, "", "error[api.no_daemon]"),
        (("service", "ls", "--nothing"), 64, "", "No such option"),
    ],
)
def test_cli_flushes_stdout_and_stderr_before_exiting(arguments: tuple[str, ...], code: int, stdout: str, stderr: str) -> None:
    ended = stackd(*arguments)
    assert ended.returncode == code
    assert ended.stdout.startswith(stdout)
    assert stderr in ended.stderr


def test_unexpected_exception_prints_a_traceback_and_exits_with_1() -> None:
    program = "from stackd.cli.core.exit import run_and_exit\nrun_and_exit(lambda: 1 // 0)"
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    assert ended.returncode == 1
    assert "ZeroDivisionError" in ended.stderr


def test_blocked_thread_does_not_delay_cli_exit() -> None:
    program = """
import threading
from concurrent.futures import ThreadPoolExecutor
from stackd.cli.core.exit import run_and_exit
def work():
    ThreadPoolExecutor(1).submit(threading.Event().wait)
    print("done")
    return 6
run_and_exit(work)
"""
    ended = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, timeout=WAIT_SECONDS, check=False)
    assert (ended.returncode, ended.stdout) == (6, "done\n")
