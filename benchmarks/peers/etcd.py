"""Baseline for the consensus benchmark: a three-member etcd cluster with fsync and TLS, called in the same way as stackd's
members.

etcd's API is protocol buffers over gRPC. The few messages that the benchmark needs are encoded by hand.
"""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.support.pki.certificates import Authority
from tests.support.raft.process_cluster import CallFailed, Channel, until

INSTALL_INSTRUCTIONS = """cannot find etcd, which this benchmark compares with. To install it on Debian:
    apt-get install etcd-server
or, without installing it:
    apt-get download etcd-server && dpkg -x etcd-server_*.deb /tmp/etcd
    PATH=$PATH:/tmp/etcd/usr/bin make bench NAME=consensus"""


def find_etcd() -> str:
    """Return the path of the etcd executable. Raises SystemExit with installation instructions if it is missing."""
    found = shutil.which("etcd")
    if found is None:
        raise SystemExit(INSTALL_INSTRUCTIONS)
    return found


def version(program: str) -> str:
    """Return etcd's version, for example "3.4.23"."""
    output = subprocess.run([program, "--version"], check=True, capture_output=True, text=True).stdout
    return output.partition("\n")[0].rpartition(" ")[2]


class EtcdMember:
    """An etcd member process and the gRPC channel to it."""

    def __init__(
        self, program: str, name: str, ports: dict[str, tuple[int, int]], directory: Path, authority: Authority
    ) -> None:
        certificate, key = authority.issue(f"etcd-{name}")
        peer, client = ports[name]
        tls = ["cert-file", str(certificate), "key-file", str(key), "trusted-ca-file", str(authority.certificate)]
        flags = ["name", name, "data-dir", str(directory / f"etcd-{name}"), "log-level", "error"]
        flags += ["listen-peer-urls", _url(peer), "initial-advertise-peer-urls", _url(peer)]
        flags += ["listen-client-urls", _url(client), "advertise-client-urls", _url(client)]
        flags += ["initial-cluster", ",".join(f"{other}={_url(port)}" for other, (port, _) in ports.items())]
        flags += [*tls, *(f"peer-{word}" if index % 2 == 0 else word for index, word in enumerate(tls))]
        command = [program, "--client-cert-auth", "--peer-client-cert-auth"]
        self._command = command + [f"--{flag}={value}" for flag, value in zip(flags[::2], flags[1::2], strict=True)]
        self._log = directory / f"etcd-{name}.log"
        self.channel = Channel(f"127.0.0.1:{client}", authority)
        self.start()

    def start(self) -> None:
        with self._log.open("ab") as log:
            self._process = subprocess.Popen(self._command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)

    def kill(self) -> None:
        self._process.kill()
        self._process.wait()

    async def is_leader(self) -> bool:
        try:
            status = _decode_fields(await self.channel.call("/etcdserverpb.Maintenance/Status", b""))
        except CallFailed:
            return False
        header = status.get(1, b"")
        return isinstance(header, bytes) and bool(status.get(4)) and _decode_fields(header).get(2) == status.get(4)

    async def put(self, changes: Sequence[tuple[str, bytes]]) -> None:
        """Write all key-value pairs in one transaction."""
        puts = [_encode_field(1, key.encode()) + _encode_field(2, value) for key, value in changes]
        if len(puts) == 1:
            await self.channel.call("/etcdserverpb.KV/Put", puts[0])
        else:
            await self.channel.call("/etcdserverpb.KV/Txn", b"".join(_encode_field(2, _encode_field(2, put)) for put in puts))


@contextmanager
def etcd_cluster(
    program: str, ports: dict[str, tuple[int, int]], directory: Path, authority: Authority
) -> Iterator[list[EtcdMember]]:
    """Start an etcd cluster, and kill it on exit. `ports` maps each member's name to its peer port and client port."""
    with ExitStack() as stack:
        members = []
        for name in ports:
            member = EtcdMember(program, name, ports, directory, authority)
            stack.callback(member.kill)
            members.append(member)
        yield members


async def etcd_leader(members: Sequence[EtcdMember], seconds: float = 20.0) -> EtcdMember:
    """Wait until the etcd cluster has a leader, and return it. Raises TimeoutError."""

    async def find_leader() -> EtcdMember | None:
        leaders = [member for member in members if await member.is_leader()]
        return leaders[0] if leaders else None

    return await until(find_leader, seconds, lambda: "the etcd cluster has no leader")


def _url(port: int) -> str:
    return f"https://127.0.0.1:{port}"


def _encode_field(number: int, content: bytes) -> bytes:
    return _encode_varint(number << 3 | 2) + _encode_varint(len(content)) + content


def _encode_varint(value: int) -> bytes:
    encoded = bytearray()
    while value > 127:
        encoded.append(value & 127 | 128)
        value >>= 7
    encoded.append(value)
    return bytes(encoded)


def _decode_fields(message: bytes) -> dict[int, int | bytes]:
    """Decode a protobuf message into values by field number. A repeated field keeps its last value."""
    found: dict[int, int | bytes] = {}
    offset = 0
    while offset < len(message):
        tag, offset = _read_varint(message, offset)
        value, offset = _read_varint(message, offset)
        if tag & 7 == 2:
            found[tag >> 3] = message[offset : offset + value]
            offset += value
        else:
            found[tag >> 3] = value
    return found


def _read_varint(message: bytes, offset: int) -> tuple[int, int]:
    value = shift = 0
    while True:
        byte = message[offset]
        value |= (byte & 127) << shift
        shift, offset = shift + 7, offset + 1
        if byte < 128:
            return value, offset
