"""A Raft member process for benchmarks and chaos tests: `python -m tests.support.raft.member_process SETTINGS`.

The replicated state is a dictionary, served by gRPC over TLS with MessagePack instead of protocol buffers:

    Put     [[key, value], ...] -> index                all pairs in one entry
    Get     key -> value or null                        linearizable
    Status  null -> Status
    Keys    null -> [key, ...]                          from this replica's current state
    Do      ControlRequest -> null                      take a snapshot, break the disk, or hog the GIL

Errors are gRPC statuses whose detail begins with the stackd error code. The process exits if its member fails.
"""

from __future__ import annotations

import asyncio
import contextlib
import errno
import hashlib
import heapq
import itertools
import resource
import sys
import threading
import time
from collections.abc import Awaitable, Callable, Iterable
from pathlib import Path
from typing import Any

import grpc
import msgspec

from stackd.base.errors import StackdError
from stackd.base.levels import FEATURE_LEVEL
from stackd.base.records import pairs
from stackd.raft.address import listen
from stackd.raft.consensus import InstalledSnapshot, Leadership, OutcomeUnknown, SnapshotView
from stackd.raft.credentials import PeerCredentials
from stackd.raft.directory import DirectoryLock, open_directory
from stackd.raft.disk import Disk, DiskFile
from stackd.raft.frame import RaftIdentity
from stackd.raft.member import ClusterMember
from stackd.raft.membership import Membership
from stackd.raft.peers import Hello
from stackd.raft.settings import Settings as NodeSettings
from stackd.raft.transport import TlsPeers
from stackd.security.keyring import NodeKeys
from tests.support.pki.certificates import common_name, contexts

CLUSTER = "cluster1"
SERVICE = "stackd.bench.Kv"
UNLIMITED = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]
SWITCH_SECONDS = 0.0002
"""The GIL switch interval. It is short because each write passes through several threads."""
_FAILED_EXIT_CODE = 3
"""Exit code of a process whose Raft member has failed."""

Change = tuple[str, bytes]


class Settings(msgspec.Struct, kw_only=True):
    """Startup settings of a member process. `members` maps each member to the address at which its peers reach it."""

    name: str
    directory: str
    listen: str
    serve: str
    members: dict[str, str]
    authority: str
    certificate: str
    key: str
    snapshot_entries: int = 10_000


class Status(msgspec.Struct, kw_only=True):
    """The status reported by a member process. `digest` covers the whole state at index `applied`."""

    name: str
    term: int
    leads: bool
    applied: int
    keys: int
    digest: str
    rss_mb: int
    ready_seconds: float
    """Seconds from startup until the member was leader and had applied its whole log, or 0 until then."""
    snapshotting: bool


class ControlRequest(msgspec.Struct, kw_only=True):
    """A test's request to take a snapshot, make syncs fail or stall, or start a CPU-bound thread."""

    snapshot: bool = False
    fail_syncs: bool = False
    sync_seconds: float = 0.0
    busy_seconds: float = 0.0


class FaultyFile:
    """A file wrapper whose syncs fail or stall according to its disk's settings."""

    def __init__(self, file: DiskFile, disk: FaultyDisk) -> None:
        self._file = file
        self._disk = disk
        self.write = file.write
        self.preallocate = file.preallocate
        self.truncate = file.truncate
        self.close = file.close

    def sync(self) -> None:
        if self._disk.sync_seconds:
            time.sleep(self._disk.sync_seconds)
        if self._disk.fail_syncs:
            raise OSError(errno.EIO, "Input/output error")
        self._file.sync()


class FaultyDisk:
    """A wrapper around a real disk that can inject sync failures and delays."""

    def __init__(self, disk: Disk) -> None:
        self.fail_syncs = False
        self.sync_seconds = 0.0
        self._disk = disk
        self.path_of = disk.path_of
        self.names = disk.names
        self.read = disk.read
        self.read_part = disk.read_part
        self.rename = disk.rename
        self.remove = disk.remove
        self.sync_names = disk.sync_names

    def create(self, name: str) -> FaultyFile:
        return FaultyFile(self._disk.create(name), self)

    def open_for_append(self, name: str) -> FaultyFile:
        return FaultyFile(self._disk.open_for_append(name), self)


class KvState:
    """The replicated key-value state, with futures that wait for it to reach an index."""

    def __init__(self) -> None:
        self.index = 0
        self.values: dict[str, bytes] = {}
        self._decode = msgspec.msgpack.Decoder(list[Change]).decode
        self._waiting: list[tuple[int, int, asyncio.Future[None]]] = []
        self._numbers = itertools.count()

    def apply(self, index: int, data: bytes) -> None:
        if data:
            self.values.update(self._decode(data))
        self._reached(index)

    def restore(self, index: int, content: bytes) -> None:
        self.values = {}
        view = memoryview(content)
        while view:
            end = 4 + int.from_bytes(view[:4])
            self.values.update(self._decode(view[4:end]))
            view = view[end:]
        self._reached(index)

    def view(self) -> SnapshotView:
        frozen = dict(self.values)
        return SnapshotView(self.index, lambda: _chunks(frozen))

    def digest(self) -> str:
        digest = hashlib.sha256()
        for key in sorted(self.values):
            digest.update(b"%d %b %d %b " % (len(key), key.encode(), len(self.values[key]), self.values[key]))
        return digest.hexdigest()[:16]

    async def reaches(self, index: int) -> None:
        if self.index < index:
            reached = asyncio.get_running_loop().create_future()
            heapq.heappush(self._waiting, (index, next(self._numbers), reached))
            await reached

    def _reached(self, index: int) -> None:
        self.index = index
        while self._waiting and self._waiting[0][0] <= index:
            reached = heapq.heappop(self._waiting)[2]
            if not reached.done():
                reached.set_result(None)


def _chunks(values: dict[str, bytes]) -> Iterable[bytes]:
    items = iter(values.items())
    while part := list(itertools.islice(items, 500)):
        encoded = msgspec.msgpack.encode(part)
        yield len(encoded).to_bytes(4) + encoded


class KvServer:
    """A gRPC key-value server on top of a Raft member."""

    def __init__(self, name: str, member: ClusterMember, disk: FaultyDisk) -> None:
        self._name = name
        self._member = member
        self._disk = disk
        self._state = KvState()
        self._role = Leadership(0, is_leader=False)
        self._ready_seconds = 0.0
        self._snapshot: asyncio.Task[None] | None = None

    async def run(self, serve: str, credentials: grpc.ServerCredentials) -> None:
        """Serve requests until the Raft member fails."""
        began = time.monotonic()
        content = await self._member.start()
        if content is not None:
            self._state.restore(0, content)
        server = grpc.aio.server(options=UNLIMITED)
        server.add_generic_rpc_handlers((self._handlers(),))
        server.add_secure_port(serve, credentials)
        await server.start()
        doing = (self._follow_role(), self._follow_log(), self._note_ready(began))
        following = [asyncio.create_task(part) for part in doing]
        print(await self._member.wait_failed(), file=sys.stderr, flush=True)
        for task in following:
            task.cancel()

    async def _follow_log(self) -> None:
        async for item in self._member.committed():
            if isinstance(item, InstalledSnapshot):
                self._state.restore(item.index, item.content)
            else:
                self._state.apply(item.index, item.data)
            if self._member.snapshot_due():
                self._take_snapshot()

    async def _note_ready(self, began: float) -> None:
        with contextlib.suppress(StackdError):
            await self._state.reaches(await self._member.read_barrier())
            self._ready_seconds = time.monotonic() - began

    async def _follow_role(self) -> None:
        async for role in self._member.leadership():
            self._role = role

    def _take_snapshot(self) -> None:
        if self._snapshot is None or self._snapshot.done():
            self._snapshot = asyncio.create_task(self._write_snapshot())

    async def _write_snapshot(self) -> None:
        try:
            await self._member.take_snapshot(self._state.view())
        except StackdError as error:
            print(error, file=sys.stderr, flush=True)

    def _handlers(self) -> grpc.GenericRpcHandler:
        calls: dict[str, Callable[[Any], Awaitable[Any]]] = {
            "Put": self._put, "Get": self._get, "Status": self._status, "Keys": self._keys, "Do": self._do,
        }  # fmt: skip
        handlers = {name: grpc.unary_unary_rpc_method_handler(_grpc_handler(call)) for name, call in calls.items()}
        return grpc.method_handlers_generic_handler(SERVICE, handlers)

    async def _put(self, request: bytes) -> int:
        return await self._member.propose(request, self._role.term)

    async def _get(self, request: bytes) -> bytes | None:
        await self._state.reaches(await self._member.read_barrier())
        return self._state.values.get(msgspec.msgpack.decode(request))

    async def _keys(self, request: bytes) -> list[str]:
        return list(self._state.values)

    async def _status(self, request: bytes) -> Status:
        return Status(
            name=self._name,
            term=self._role.term,
            leads=self._role.is_leader,
            applied=self._state.index,
            keys=len(self._state.values),
            digest=self._state.digest() if msgspec.msgpack.decode(request) else "",
            rss_mb=resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024,
            ready_seconds=self._ready_seconds,
            snapshotting=self._snapshot is not None and not self._snapshot.done(),
        )

    async def _do(self, request: bytes) -> None:
        control = msgspec.msgpack.decode(request, type=ControlRequest)
        self._disk.fail_syncs, self._disk.sync_seconds = control.fail_syncs, control.sync_seconds
        if control.snapshot:
            self._take_snapshot()
        if control.busy_seconds:
            threading.Thread(target=_keep_busy, args=(control.busy_seconds,), daemon=True).start()


def _keep_busy(seconds: float) -> None:
    end = time.monotonic() + seconds
    numbers: dict[int, int] = {}
    while time.monotonic() < end:
        for number in range(1000):
            numbers[number] = numbers.get(number, 0) + number


def _grpc_handler(call: Callable[[bytes], Awaitable[Any]]) -> Callable[[bytes, grpc.aio.ServicerContext], Awaitable[bytes]]:
    async def handle(request: bytes, context: grpc.aio.ServicerContext) -> bytes:
        try:
            return msgspec.msgpack.encode(await call(request))
        except OutcomeUnknown as error:
            await context.abort(grpc.StatusCode.UNKNOWN, f"{error.code}: {error.message}")
        except StackdError as error:
            await context.abort(grpc.StatusCode.FAILED_PRECONDITION, f"{error.code}: {error.message}")
        raise AssertionError("abort raises")

    return handle


async def run(settings: Settings) -> None:
    """Run the Raft member and its gRPC server until the member fails."""
    directory = Path(settings.directory)
    lock = DirectoryLock.acquire(directory)
    key = directory / "key"
    keys = NodeKeys.open(key) if key.exists() else NodeKeys.create(key)
    opened = open_directory(directory / "raft", keys.log, RaftIdentity(CLUSTER, settings.name))
    disk = FaultyDisk(opened.disk)
    dial, accept = contexts(Path(settings.authority), Path(settings.certificate), Path(settings.key))
    credentials = PeerCredentials(client_context=lambda: dial, server_context=lambda: accept, node_id_of=common_name)
    host, _, port = settings.listen.rpartition(":")
    peers = TlsPeers(
        Hello(node=settings.name, cluster=CLUSTER, feature_level=FEATURE_LEVEL), listen(host, int(port)), credentials
    )
    member = ClusterMember(
        disk,
        keys.log,
        opened.identity,
        peers=peers,
        initial=Membership(epoch=0, voters=pairs(settings.members), feature_level=FEATURE_LEVEL),
        settings=NodeSettings(snapshot_entries=settings.snapshot_entries, min_snapshot_bytes=1 << 40, snapshot_bytes=1 << 40),
    )
    private, chain = Path(settings.key).read_bytes(), Path(settings.certificate).read_bytes()
    front = grpc.ssl_server_credentials([(private, chain)], Path(settings.authority).read_bytes(), require_client_auth=True)
    try:
        await KvServer(settings.name, member, disk).run(settings.serve, front)
    finally:
        lock.release()


def main() -> int:
    """Run the member, and return a nonzero exit code once it fails. The parent process decides whether to restart it."""
    sys.setswitchinterval(SWITCH_SECONDS)
    asyncio.run(run(msgspec.json.decode(sys.argv[1], type=Settings)))
    return _FAILED_EXIT_CODE


if __name__ == "__main__":
    sys.exit(main())
