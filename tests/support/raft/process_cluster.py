"""A cluster of Raft member processes (`member_process.py`), and a gRPC client for them."""

from __future__ import annotations

import asyncio
import subprocess
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from pathlib import Path
from types import TracebackType
from typing import Any

import grpc
import msgspec

from tests.support.pki.certificates import Authority
from tests.support.raft.member_process import SERVICE, UNLIMITED, ControlRequest, Settings, Status

START_SECONDS = 20.0
CALL_SECONDS = 3.0
POLL_SECONDS = 0.02

_CHANNEL_OPTIONS = [
    *UNLIMITED,
    ("grpc.ssl_target_name_override", "localhost"),
    ("grpc.initial_reconnect_backoff_ms", 50),
    ("grpc.min_reconnect_backoff_ms", 50),
    ("grpc.max_reconnect_backoff_ms", 200),
    ("grpc.use_local_subchannel_pool", 1),
]


class CallFailed(Exception):
    """A failed call, with a stackd error code or gRPC status. It may have taken effect only if `unknown` is set."""

    def __init__(self, code: str, *, unknown: bool) -> None:
        super().__init__(code)
        self.code = code
        self.unknown = unknown


class Channel:
    """A gRPC channel over TLS with raw byte requests and responses."""

    def __init__(self, address: str, authority: Authority) -> None:
        certificate, key = authority.issue("client")
        credentials = grpc.ssl_channel_credentials(
            authority.certificate.read_bytes(), key.read_bytes(), certificate.read_bytes()
        )
        self._channel = grpc.aio.secure_channel(address, credentials, options=_CHANNEL_OPTIONS)
        self._methods: dict[str, Any] = {}

    async def call(self, method: str, request: bytes, seconds: float = CALL_SECONDS) -> bytes:
        """Call a unary method and return the response bytes. Raises CallFailed."""
        if method not in self._methods:
            self._methods[method] = self._channel.unary_unary(method)
        try:
            reply: bytes = await self._methods[method](request, timeout=seconds)
        except grpc.aio.AioRpcError as error:
            code = (error.details() or "").partition(":")[0]
            refused = error.code() is grpc.StatusCode.FAILED_PRECONDITION
            raise CallFailed(code if refused else str(error.code()), unknown=not refused) from error
        return reply

    async def close(self) -> None:
        await self._channel.close()


class KvClient:
    """A key-value client for one member process."""

    def __init__(self, channel: Channel) -> None:
        self.channel = channel

    async def put(self, changes: Sequence[tuple[str, bytes]], seconds: float = CALL_SECONDS) -> int:
        return int(await self._call("Put", changes, seconds))

    async def get(self, key: str, seconds: float = CALL_SECONDS) -> bytes | None:
        reply = await self.channel.call(f"/{SERVICE}/Get", msgspec.msgpack.encode(key), seconds)
        return msgspec.msgpack.decode(reply, type=bytes | None)

    async def keys(self) -> set[str]:
        return set(await self._call("Keys", None, 30.0))

    async def status(self, *, digest: bool = False) -> Status:
        reply = await self.channel.call(f"/{SERVICE}/Status", msgspec.msgpack.encode(digest), 5.0)
        return msgspec.msgpack.decode(reply, type=Status)

    async def do(self, order: ControlRequest) -> None:
        await self._call("Do", order, CALL_SECONDS)

    async def _call(self, name: str, request: object, seconds: float) -> Any:
        return msgspec.msgpack.decode(await self.channel.call(f"/{SERVICE}/{name}", msgspec.msgpack.encode(request), seconds))


class MemberProcess:
    """A Raft member process that can be killed and restarted on the same directory. `enter` prefixes its command line."""

    def __init__(self, settings: Settings, authority: Authority, enter: Sequence[str] = (), log: Path | None = None) -> None:
        self.settings = settings
        self.kv = KvClient(Channel(settings.serve, authority))
        self._enter = enter
        self._log = log or Path(f"{settings.directory}.log")
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def name(self) -> str:
        return self.settings.name

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def has_failed(self) -> bool:
        """Return True if the process exited with an error by itself, rather than being killed."""
        return self._process is not None and (self._process.poll() or 0) > 0

    def start(self) -> None:
        """Start the process unless it is already running."""
        if self.is_running:
            return
        Path(self.settings.directory).mkdir(exist_ok=True)
        command = [
            *self._enter,
            sys.executable,
            "-m",
            "tests.support.raft.member_process",
            msgspec.json.encode(self.settings).decode(),
        ]
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        """Send SIGKILL and wait for the process to exit."""
        if self._process is not None:
            self._process.kill()
            self._process.wait()

    def log_tail(self) -> str:
        """Return the tail of the process's log, for failure messages."""
        return self._log.read_text(errors="replace")[-2000:] if self._log.exists() else ""


class Cluster:
    """An async context manager that starts member processes and kills them on exit."""

    def __init__(self, members: Sequence[MemberProcess]) -> None:
        self.members = list(members)

    async def __aenter__(self) -> Cluster:
        for member in self.members:
            member.start()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        for member in self.members:
            member.kill()
        for member in self.members:
            await member.kv.channel.close()

    async def leader(self, seconds: float = START_SECONDS) -> MemberProcess:
        """Wait for a leader, and return the one with the highest term. Raises TimeoutError."""
        return await until(
            self._leader, seconds, lambda: "no leader was elected: " + "".join(member.log_tail() for member in self.members)
        )

    async def _leader(self) -> MemberProcess | None:
        found = [(status.term, member) for member in self.members if (status := await status_of(member)) and status.leads]
        return max(found, key=lambda one: one[0])[1] if found else None

    async def agreed(self, seconds: float = START_SECONDS) -> list[Status]:
        """Wait until all members have applied the same state, and return their statuses. Raises TimeoutError."""
        seen: list[Status | None] = []

        async def same() -> list[Status] | None:
            seen[:] = [await status_of(member, digest=True) for member in self.members]
            statuses = [status for status in seen if status is not None]
            alike = {(status.applied, status.digest) for status in statuses}
            return statuses if len(statuses) == len(self.members) and len(alike) == 1 else None

        return await until(same, seconds, lambda: f"the replicas differ: {seen}")


async def status_of(member: MemberProcess, *, digest: bool = False) -> Status | None:
    """Return the member's status, or None if it does not respond."""
    try:
        return await member.kv.status(digest=digest) if member.is_running else None
    except CallFailed:
        return None


async def until[T](probe: Callable[[], Awaitable[T | None]], seconds: float, why: Callable[[], str]) -> T:
    """Poll a function until it returns a value other than None, and return that value. Raises TimeoutError."""
    end = time.monotonic() + seconds
    while (found := await probe()) is None:
        if time.monotonic() > end:
            raise TimeoutError(why())
        await asyncio.sleep(POLL_SECONDS)
    return found
